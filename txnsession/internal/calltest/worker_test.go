package calltest_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestRandomWorkers(t *testing.T) {
	runSeeds(t, misuseSeeds, func(t *testing.T, seed uint64, seen *coverage) {
		t.Helper()
		newFleet(t, newDice(seed, seen), true).run()
	})
}

func TestCorrectWorkers(t *testing.T) {
	runSeeds(t, correctSeeds, func(t *testing.T, seed uint64, seen *coverage) {
		t.Helper()
		newFleet(t, newDice(seed, seen), false).run()
	})
}

const (
	workerTimeout = 2 * lockDuration // of a worker's transaction
	idExpiration  = 45 * time.Second // the cluster's transactional.id.expiration.ms
)

// fleet is a seed whose members run the loop of a share worker: poll, call Do or Prepare, and rewind after any error.
type fleet struct {
	*program
	group     *shareGroup
	hasFaults bool // and mistakes
}

// worker is a member with a pool, and no other way to give an order back than Rewind.
type worker struct {
	*member
	*fleet
	network    workerNetwork
	background sync.WaitGroup // its faults, committers and late rewinds
}

func newFleet(t *testing.T, d *dice, hasFaults bool) *fleet {
	t.Helper()
	d.seen.require(callRewind, callConsumerErr, callPoolPrepare, callPoolErr)
	expiration := kfake.BrokerConfigs(map[string]string{"transactional.id.expiration.ms": fmt.Sprint(idExpiration.Milliseconds())})
	mechanism := pick(d, claimLog, pick(d, mechanisms...))
	if hasFaults && mechanism == locksExpire { // it bills an order twice if the lock is lost during the commit
		mechanism = claimLog
	}
	g := newShareGroup(t, d, mechanism, highLimit, txntest.KfakeOpts(expiration))
	return &fleet{program: newProgram(g.scene, 100*time.Millisecond), group: g, hasFaults: hasFaults}
}

func (f *fleet) run() {
	g := f.group
	last := f.newWorker()
	var running sync.WaitGroup
	if f.oneIn(2) {
		other := f.newWorker()
		running.Go(func() {
			other.loop()
			other.shutDown()
		})
	}
	running.Go(g.placeOrders)
	last.loop()
	running.Wait()
	if !f.Failed() {
		last.checkContinues()
		last.stop()
	}
	last.shutDown()
	f.check(g.committedValues(billsTopic))
}

func (f *fleet) newWorker() *worker {
	w := &worker{member: f.group.newMemberWith(f.latency), fleet: f}
	w.network.install(w.process)
	f.addLatency(w.process)
	var err error
	w.pool, err = txnsession.NewPool(w.client, w.name, 1+f.intN(2), txnsession.TransactionTimeout(workerTimeout))
	require.NoError(f, err)
	w.closers = append(w.closers, w.pool.Close)
	require.NoError(f, w.pool.Initialize(w.patiently()))
	return w
}

// loop handles a few batches with failures, and then continues without any until every order is billed.
func (w *worker) loop() {
	for range 3 + w.intN(6) {
		w.handleBatch(w.poll(3 * time.Second))
	}
	w.background.Wait()
	w.isCareful = true
	for end := time.Now().Add(shareTimeout); time.Now().Before(end); {
		ds := w.poll(3 * time.Second)
		if len(ds) == 0 && w.isDone() {
			break
		}
		w.handleBatch(ds)
	}
	w.background.Wait()
}

// isDone reads the bills, because a worker does not learn every outcome.
func (f *fleet) isDone() bool {
	records, err := f.cluster.ReadCommitted(f.Context(), billsTopic)
	return !assert.NoError(f, err) || len(records) >= f.group.orders
}

// shutDown closes the worker as after SIGTERM.
func (w *worker) shutDown() {
	w.background.Wait()
	w.close()
	w.did("Pool.Close", w.pool.Close(w.patiently()))
	w.checkPoolHasStopped(w.pool, matches(txnsession.ErrClosed))
	if !w.hasFaults {
		w.checkIsQuiet()
	}
	w.kill()
}

package calltest_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestCorrectCalls(t *testing.T) {
	runSeeds(t, correctSeeds, func(t *testing.T, seed uint64, seen *coverage) {
		t.Helper()
		seen.require(callPoolPrepare, callPoolErr)
		v := newService(t, newDice(seed, seen))
		for i := range 1 + v.intN(3) {
			own := v.newOwnSession(v.host, fmt.Sprint("worker-", i))
			v.running.Go(func() { v.serveRequests(own) })
		}
		if v.sometimes("consume a topic", 2) {
			v.running.Go(v.newStream().run)
		}
		if v.sometimes("deploy during a transaction", 2) {
			v.deploy()
		}
		v.running.Wait()
		v.host.exit()
		v.committer.exit()
		v.checkOutput(topics...)
	})
}

// service is a correct program whose goroutines share two pools, and have a session each.
type service struct {
	*program
	host     *process
	pool     *txnsession.Pool
	poolSize int
	inner    *txnsession.Pool // for nested transactions, which could wait forever for the pool of the outer ones
	running  sync.WaitGroup
}

func newService(t *testing.T, d *dice) *service {
	t.Helper()
	version := pick[int16](d, 0, 2, 2)
	s := newScene(t, d, txntest.NumBrokers(pick(d, 1, 1, 3)), txntest.TransactionVersion(version),
		txntest.SeedTopics(pick[int32](d, 1, 3), append([]string{ordersTopic}, topics...)...))
	s.tell(fmt.Sprint("transaction version ", version))
	v := &service{program: newProgram(s, time.Second)}
	v.host = v.start("service")
	v.committer = v.start("committer")
	v.poolSize = pick(d, 1, 1, 2, 3)
	v.pool = v.host.newPool("pool", v.poolSize)
	v.inner = v.host.newPool("inner", 1)
	return v
}

// newPool returns an initialized pool.
func (p *process) newPool(prefix string, size int) *txnsession.Pool {
	pool, err := txnsession.NewPool(p.client, prefix, size)
	require.NoError(p.scene, err)
	p.closers = append(p.closers, pool.Close)
	require.NoError(p.scene, pool.Initialize(p.ctx()))
	return pool
}

// newOwnSession returns an initialized session outside any pool.
func (p *program) newOwnSession(host *process, id string) *txnsession.Session {
	s := host.newSession(id)
	require.NoError(p, s.Initialize(host.ctx()))
	return s
}

func (v *service) serveRequests(own *txnsession.Session) {
	for range 2 + v.intN(4) {
		run := pick(v.dice, v.inPool(v.pool), v.inPool(v.pool), v.inSession(own))
		v.newRequest(run, 0).serve(v.reuseOr(v.limit(context.Background())))
		v.think()
	}
}

// deploy replaces a process in the middle of a transaction. That process learns it from Commit, and its successor
// writes the records again.
func (v *service) deploy() {
	const id = "deployed"
	ctx := v.limit(context.Background())
	old := v.start("old version")
	defer old.exit()
	successor := v.start("new version")
	defer successor.exit()

	replaced := v.newOwnSession(old, id)
	before := v.newAttempt(v.newRecords(v.intN(3), topics...))
	after := v.newAttempt(v.newRecords(1+v.intN(5), topics...))
	old.succeeds("Begin", replaced.Begin(ctx))
	before.write(ctx, replaced)
	s := v.newOwnSession(successor, id)
	after.write(ctx, replaced)
	err := replaced.Commit(ctx)
	if txnsession.IsAbortable(err) {
		err = errors.Join(replaced.Abort(ctx), err)
	}
	if !txnsession.IsFenced(err) {
		v.Errorf("not fenced: the transaction of %s ended with %v", old.name, err)
	}
	retry := &request{service: v, run: v.inSession(s), records: append(before.forRetry(), after.forRetry()...)}
	retry.serve(ctx)
}

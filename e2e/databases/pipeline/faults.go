package pipeline

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/wait"
)

// action is what a fault does.
type action string

const (
	kill            action = "SIGKILL"
	freeze          action = "SIGSTOP"
	restartBroker   action = "broker restart"
	restartDatabase action = "database restart"
	promoteReplica  action = "replica disconnected and later promoted"
	// killWithBroker leaves a relay's last transaction to its successor, which ends it while the broker starts.
	killWithBroker action = "broker restart and SIGKILL"
)

var counterOf = map[action]Counter{
	kill: Kills, freeze: Freezes, restartBroker: BrokerRestarts, killWithBroker: BrokerRestarts, restartDatabase: DatabaseRestarts,
	promoteReplica: failovers,
}

// fault is an action that is taken when a worker of a role has reached a point.
type fault struct {
	action action
	role   role
	at     point
	// isDelayed lets the worker continue for a random time first, so that the fault also hits between the points.
	isDelayed bool
}

func (f fault) String() string {
	if f.isDelayed {
		return fmt.Sprintf("%s, %s at a random moment", f.action, f.role)
	}
	return fmt.Sprintf("%s, %s %s", f.action, f.role, f.at)
}

func (f fault) killsDatabase() bool { return f.action == restartDatabase || f.action == promoteReplica }

// maxDelay covers a batch or two.
const maxDelay = 60 * time.Millisecond

// faultsThatRepeatWork is how many of the first workerFaults would cause duplicates without receipts and marks.
const faultsThatRepeatWork = 2

// A run takes its faults from the start of these lists, and repeats them if it needs more.
var (
	workerFaults = []fault{
		{kill, orderRelay, afterKafkaCommit, false},
		{kill, member, afterSQLCommit, false},
		{freeze, orderRelay, inKafkaTransaction, false},
		{freeze, billRelay, afterKafkaCommit, false},
		{freeze, member, inSQLTransaction, false},
		{kill, billRelay, inKafkaTransaction, false},
		{freeze, orderRelay, afterKafkaCommit, false},
		{kill, orderRelay, inKafkaTransaction, true},
		{freeze, member, afterSQLCommit, false},
		{freeze, billRelay, inKafkaTransaction, true},
		{kill, orderRelay, inKafkaTransaction, false},
		{kill, member, inSQLTransaction, true},
		{freeze, orderRelay, inKafkaTransaction, true},
		{kill, billRelay, afterKafkaCommit, false},
		{kill, member, inSQLTransaction, false},
		{freeze, billRelay, inKafkaTransaction, false},
		{kill, orderRelay, afterKafkaCommit, true},
		{freeze, member, afterSQLCommit, true},
		{kill, billRelay, inKafkaTransaction, true},
		{freeze, orderRelay, afterKafkaCommit, true},
	}
	// Kafka may lose the markers that it has not written yet, and those of an abort during its start.
	brokerFaults = []fault{
		{restartBroker, orderRelay, afterKafkaCommit, false},
		{killWithBroker, billRelay, inKafkaTransaction, false},
		{killWithBroker, orderRelay, afterKafkaCommit, false},
		{restartBroker, billRelay, inKafkaTransaction, false},
		{killWithBroker, orderRelay, inKafkaTransaction, true},
	}
	databaseFaults = []fault{
		{restartDatabase, orderRelay, afterKafkaCommit, false},
		{restartDatabase, member, inSQLTransaction, true},
	}
)

// plan returns the faults of a run in random order. No transaction survives its server, so with late writers,
// the faults that kill the database are in the first quarter.
func plan(cfg Config, rng *rand.Rand) []fault {
	take := func(list []fault, n int) []fault { return slices.Repeat(list, n/len(list)+1)[:n] }
	shuffle := func(f []fault) { rng.Shuffle(len(f), func(i, j int) { f[i], f[j] = f[j], f[i] }) }
	ofDatabase, others := take(databaseFaults, cfg.DatabaseRestarts), slices.Concat(take(workerFaults, cfg.Faults), take(brokerFaults, cfg.BrokerRestarts))
	if cfg.Failover { // at this point, the replica keeps rows that were sent
		ofDatabase = append(ofDatabase, fault{promoteReplica, orderRelay, afterKafkaCommit, false})
	}
	shuffle(others)
	faults := slices.Concat(ofDatabase, others)
	if cfg.Late > 0 {
		shuffle(faults[:len(faults)/4])
	} else {
		shuffle(faults)
	}
	return faults
}

// faultsBeforeLate returns how many faults are over when the late writers begin.
func faultsBeforeLate(faults []fault) int {
	n := len(faults) / 4
	for slices.ContainsFunc(faults[n:], fault.killsDatabase) {
		n++
	}
	return n
}

// maxSharesBehind limits how far the writers get ahead of the bills. Otherwise most rows could pass the
// members after the last fault.
const maxSharesBehind = 10

// injectFaults gives the writers a share of the rows for each fault, and injects it while they write those.
// It does not wait for the workers to recover, so faults overlap.
func (r *run) injectFaults(ctx context.Context) error {
	rng := rand.New(rand.NewPCG(r.cfg.Seed, 0))
	faults := plan(r.cfg, rng)
	share := r.cfg.Rows / (len(faults) + 1)
	lateFrom, beginLate := faultsBeforeLate(faults), sync.OnceFunc(func() { close(r.late.begin) })
	for i, f := range faults {
		if i == lateFrom {
			beginLate()
		}
		if err := await(ctx, 10*time.Millisecond, func() bool { return r.accountedFor(r.names.bills()) >= (i-maxSharesBehind)*share }); err != nil {
			return err
		}
		r.allow((i + 1) * share)
		due := int64(i*share + rng.IntN(share/2))
		if err := await(ctx, 2*time.Millisecond, func() bool { return r.written.Load() >= due }); err != nil {
			return err
		}
		if err := r.inject(ctx, i+1, f, time.Duration(rng.Int64N(int64(maxDelay)))); err != nil {
			return fmt.Errorf("fault %d (%v): %w", i+1, f, err)
		}
	}
	beginLate()
	r.allow(r.cfg.Rows)
	r.frozen.Wait()
	return context.Cause(ctx)
}

func (r *run) inject(ctx context.Context, number int, f fault, delay time.Duration) (err error) {
	var node int
	switch counterOf[f.action] {
	case BrokerRestarts:
		node, err = r.nextNode(ctx, f.role)
	case failovers:
		err = r.prepareFailover(ctx)
	}
	if err != nil {
		return err
	}
	p, err := r.haltWorker(ctx, number, f)
	if err != nil {
		return err
	}
	release := func() { r.tell(f.role, command{}) }
	if f.isDelayed {
		release()
		wait.Sleep(ctx, delay)
	}
	restore, err := r.hit(ctx, f.action, p, node)
	release()
	if err != nil {
		return err
	}
	r.cfg.Log("fault %d: %v (%d); %s", number, f, p.PID(), r.progress())
	r.faultSteps.Add(1)
	defer r.faultSteps.Add(1) // a slow restart must not use up the time for the recovery
	r.update(func(rep *Report) { rep.Faults[f.String()]++ })
	r.count(counterOf[f.action], 1)
	return restore()
}

// haltWorker returns the first worker that reaches the point of a fault.
func (r *run) haltWorker(ctx context.Context, number int, f fault) (*process, error) {
	r.awaitedFault.Store(int64(number))
	r.tell(f.role, command{number, f.at})
	for {
		select {
		case p := <-r.halted:
			return p, nil
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-time.After(500 * time.Millisecond):
			r.allowOneIfIdle(r.names.output(f.role)) // all rows may have passed the point already
		}
	}
}

// allowOneIfIdle allows another order if all have reached a topic. Adding more while some are still on their
// way would, on a slow machine, leave none for the later faults.
func (r *run) allowOneIfIdle(topic string) {
	if r.accountedFor(topic) >= r.allowed+int(r.late.written.Load()) {
		r.allow(r.allowed + 1)
	}
}

// hit takes an action against a worker or a node, and returns how to end its effect.
func (r *run) hit(ctx context.Context, a action, p *process, node int) (restore func() error, _ error) {
	switch a {
	case kill:
		p.Kill()
		return func() error { return r.startWorker(p.slot) }, nil
	case freeze:
		return func() error {
			r.frozen.Go(func() { r.resumeLater(ctx, p) })
			return nil
		}, p.Freeze()
	case restartBroker:
		return func() error { return r.kafka.Cluster.Restart(ctx, node) }, r.kafka.Cluster.Kill(node)
	case killWithBroker:
		err := r.kafka.Cluster.Kill(node)
		p.Kill()
		return func() error { return errors.Join(r.startWorker(p.slot), r.kafka.Cluster.Restart(ctx, node)) }, err
	case promoteReplica:
		return func() error { return r.failOver(ctx) }, r.replica.Disconnect(ctx)
	default:
		r.server.Kill()
		return func() error {
			defer r.db.closeIdleConnections()
			return r.server.Restart(ctx)
		}, nil
	}
}

// resumeLater continues a member after its session has expired, and a relay after another has taken over.
func (r *run) resumeLater(ctx context.Context, p *process) {
	if role := roles[p.slot]; role == member {
		wait.Sleep(ctx, memberFreeze)
	} else if r.awaitTakeover(ctx, role, p) == nil {
		r.count(Takeovers, 1)
		wait.Sleep(ctx, rand.N(lease/2)) // before, during or after the successor's recovery
	}
	if ctx.Err() != nil {
		return
	}
	r.cfg.Log("%v is continued", p)
	if err := p.Resume(); err != nil {
		r.fail(fmt.Errorf("continuing %v: %w", p, err))
	}
}

func (r *run) awaitTakeover(ctx context.Context, of role, p *process) error {
	if r.database.Kind == dbtest.SQLite { // the frozen relay may hold the write lock
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, 4*lease)
		defer cancel()
	}
	wait.Sleep(ctx, lease)
	return await(ctx, 50*time.Millisecond, func() bool { return r.db.hasOtherOwner(ctx, of, p.PID()) })
}

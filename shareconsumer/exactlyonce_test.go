package shareconsumer_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// eosTime is how long TestExactlyOnce breaks things in each lock mode; the long run is
//
//	KTXN_SHARE_EOS=10m go test -v -run TestExactlyOnce -timeout 30m ./shareconsumer
func eosTime() time.Duration {
	if d, err := time.ParseDuration(os.Getenv("KTXN_SHARE_EOS")); err == nil {
		return d
	}
	return 30 * time.Second
}

// moment is where in a transaction a worker dies, or stops for longer than the
// locks last.
type moment int

const (
	afterBegin moment = iota
	afterProduce
	afterStage
	inCommit
	stopped
	moments
)

var errKilled = errors.New("killed")

// worker reads from a share group, writes, and acknowledges in one transaction.
type worker struct {
	*kit

	out    string
	nw     *faultnet.Net
	ledger *ledger
	dies   <-chan moment
	cuts   *cuts
	rng    *rand.Rand
	last   *attempt // whose end is not known
}

// live runs until ctx is done or the worker is killed, and returns why it stopped.
func (w *worker) live(ctx context.Context, id string) error {
	nc, err := netclient.New(kgo.SeedBrokers(w.Seeds...), kgo.Dialer(w.nw.Dial), kgo.WithHooks(w.cuts))
	if err != nil {
		return err
	}
	defer nc.Close()
	s, err := txnsession.New(nc, id, txnsession.TransactionTimeout(10*time.Second))
	if err != nil {
		return err
	}
	p, err := producer.New(s, kgo.DefaultProduceTopic(w.out))
	if err != nil {
		return err
	}
	c, err := shareconsumer.New(nc, w.group, shareconsumer.Topics(w.Topic), shareconsumer.MaxRecords(20))
	if err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		_ = c.Close(ctx)
		_ = s.Close(ctx)
	}()
	if err := s.Initialize(ctx); err != nil {
		return err
	}
	if w.last != nil { // whatever became of it, by now it has
		w.ledger.end(w.last, false)
		w.last = nil
	}
	for ctx.Err() == nil {
		b, err := c.Poll(ctx, 20)
		if err != nil {
			continue
		}
		if err := w.transact(ctx, s, p, c, b); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// transact is one transaction. An error is the end of the session.
func (w *worker) transact(ctx context.Context, s *txnsession.Session, p *producer.Producer, c *shareconsumer.Consumer, b shareconsumer.Batch) error {
	polled := time.Now()
	dies := moments
	select {
	case dies = <-w.dies:
	default:
	}
	if err := s.Begin(ctx); err != nil {
		return err
	}
	if dies == afterBegin {
		return w.die(dies)
	}
	for _, r := range b.Records {
		p.Produce(ctx, &kgo.Record{Value: r.Value}, nil)
	}
	if dies == afterProduce {
		return w.die(dies)
	}
	a := w.ledger.open(ident{s.ProducerID(), s.ProducerEpoch()}, w.cuts, b, polled)
	w.last = a
	err := c.AcknowledgeTransactionally(ctx, s, shareconsumer.Accept(b.Records...)...)
	if dies == afterStage {
		return w.die(dies)
	}
	if dies == stopped {
		<-time.After(3200 * time.Millisecond)
	}
	w.ledger.beginCommit(a)
	if err == nil && dies == inCommit {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Millisecond)
		_ = s.Commit(ctx)
		cancel()
		return w.die(dies)
	}
	if err == nil {
		err = s.Commit(ctx)
	}
	switch {
	case err == nil:
		w.ledger.end(a, true)
		w.last = nil
		return nil
	case txnsession.IsFatal(err), txnsession.IsOutcomeUnknown(err):
		return err
	}
	if err := s.Abort(ctx); err != nil {
		return err
	}
	w.ledger.end(a, false)
	w.last = nil
	// Records no longer held are redelivered; the rest return here or in the next Poll.
	c.MarkAcks(kgo.AckRelease, b.Records...)
	return nil
}

// die takes the worker off the network in mid-transaction: as a process that is
// killed, or as a machine whose power fails.
func (w *worker) die(at moment) error {
	if w.rng.IntN(2) == 0 {
		w.nw.DownAll()
	} else {
		w.nw.BlackholeAll()
	}
	return fmt.Errorf("%w at %d", errKilled, at)
}

// torture is four workers and what is done to them.
type torture struct {
	*kit

	out    string
	held   bool
	ledger *ledger
	nets   []*faultnet.Net
	dies   []chan moment
	rng    *rand.Rand
	kills  int
	other  sync.WaitGroup // goroutines that exit on their own
}

// Four workers, workers killed, leaders and coordinators moved, requests broken:
// the committed output has each input exactly once. Where locks run out under a
// transaction KIP-1289 v1 concedes duplicates, and each is one of its cases.
func TestExactlyOnce(t *testing.T) {
	t.Parallel()
	const why = "in a bubble a transaction takes no time, so no deadline would interrupt a commit, and the ledger could not order its steps and the faults"
	quick := kfake.BrokerConfigs(map[string]string{ // the dead keep their partitions so long
		"group.share.session.timeout.ms": "3000", "group.share.heartbeat.interval.ms": "200",
		"group.share.delivery.count.limit": "10000", // kills are frequent, and no record may reach the limit
	})
	for name, mode := range lockModes {
		t.Run(name, func(t *testing.T) {
			onRealClock(t, why, func(k *kit) { testExactlyOnce(k, mode) },
				txntest.KIP1289(mode), txntest.NumBrokers(3), txntest.SeedTopics(3, outTopic), txntest.KfakeOpts(quick))
		})
	}
}

func testExactlyOnce(k *kit, mode txntest.LockMode) {
	k.config("share.delivery.count.limit", "10000")
	k.config("share.record.lock.duration.ms", "3000")
	x := &torture{kit: k, out: outTopic, held: mode == txntest.LocksHeld, ledger: newLedger(), rng: testkit.Rand(k)}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var workers sync.WaitGroup
	for range 4 {
		nw := faultnet.New()
		defer nw.Close()
		x.nets, x.dies = append(x.nets, nw), append(x.dies, make(chan moment, 1))
	}
	for i := range 4 {
		workers.Go(func() { x.slot(ctx, i) })
	}
	for began := time.Now(); time.Since(began) < eosTime(); {
		x.feed()
		x.breakSomething()
		<-time.After(time.Duration(x.rng.IntN(200)) * time.Millisecond) // the rhythm of faults
	}
	x.other.Wait()
	require.EventuallyWithT(k, func(c *assert.CollectT) {
		inputs := len(k.distinct(outTopic))
		x.ledger.mu.Lock()
		defer x.ledger.mu.Unlock()
		assert.Equal(c, k.sent, inputs, "inputs in the output, after %d attempts have committed %d", len(x.ledger.attempts), x.ledger.committed)
	}, 90*time.Second, 200*time.Millisecond)
	cancel()
	workers.Wait()
	x.verdict()
}

// slot has a worker, and when that has ended another.
func (x *torture) slot(ctx context.Context, i int) {
	w := &worker{kit: x.kit, rng: x.rng, out: x.out, nw: x.nets[i], ledger: x.ledger, dies: x.dies[i], cuts: &cuts{ledger: x.ledger}}
	for life := 0; ctx.Err() == nil; life++ {
		err := w.live(ctx, fmt.Sprintf("%s-%d", x.group, i))
		x.nets[i].UpAll()
		x.nets[i].HealAll()
		if ctx.Err() == nil && !errors.Is(err, errKilled) {
			x.Log("worker", i, "life", life, "ended:", err)
		}
	}
}

// feed keeps the workers at work.
func (x *torture) feed() {
	x.ledger.mu.Lock()
	left := x.sent - x.ledger.committed
	x.ledger.mu.Unlock()
	if left < 1000 {
		x.produce(200)
	}
}

func (x *torture) breakSomething() {
	l := x.ledger
	switch x.rng.IntN(8) {
	case 0, 1:
		select {
		case x.dies[x.rng.IntN(4)] <- moment(x.rng.IntN(int(moments))):
			x.kills++
		default:
		}
	case 2:
		p := int32(x.rng.IntN(partitions))
		began := time.Now()
		require.NoError(x, x.emb.MoveLeader(x.Topic, p, int32(x.rng.IntN(3))))
		l.note(func() { l.moves[p] = append(l.moves[p], since(began)) })
	case 3:
		require.NoError(x, x.emb.MoveCoordinator(fmt.Sprintf("%s-%d", x.group, x.rng.IntN(4)), int32(x.rng.IntN(3))))
	case 4, 5:
		key := []int16{0, 26, wire.TxnShareAcknowledgeKey, 78, 79, 22, 76}[x.rng.IntN(7)]
		action := []faultnet.Action{faultnet.CutBefore, faultnet.CutAfter, faultnet.Duplicate}[x.rng.IntN(3)]
		if action == faultnet.Duplicate && (key == 78 || key == 79 || key == 22) {
			action = faultnet.CutAfter // the copy would move the session's epoch, or the producer's, on its own
		}
		x.nets[x.rng.IntN(4)].Inject(faultnet.Fault{Key: key, Node: faultnet.Any, Action: action})
	case 6: // an end that leaves in time and comes when the locks are over
		if x.rng.IntN(4) == 0 {
			x.nets[x.rng.IntN(4)].Inject(faultnet.Fault{Key: 26, Node: faultnet.Any, Action: faultnet.DelayRequest, Delay: 3200 * time.Millisecond})
		}
	case 7:
		switch {
		case x.rng.IntN(4) > 0:
		case !x.held && x.rng.IntN(2) == 0: // what is staged is in its memory only
			node := int32(x.rng.IntN(3))
			led, began := x.ledBy(node), time.Now()
			require.NoError(x, x.emb.KillNode(node))
			require.NoError(x, x.emb.RestartNode(node))
			l.note(func() {
				for _, p := range led {
					l.deaths[p] = append(l.deaths[p], since(began))
				}
			})
		default:
			resume, began := x.emb.StallMarkers(), time.Now()
			x.other.Go(func() {
				<-time.After(3500 * time.Millisecond) // longer than a lock
				resume()
				l.note(func() { l.stalls = append(l.stalls, since(began)) })
			})
		}
	}
}

// ledBy returns the partitions that a node leads.
func (x *torture) ledBy(node int32) (led []int32) {
	req := kmsg.NewPtrMetadataRequest()
	topic := kmsg.NewMetadataRequestTopic()
	topic.Topic = &x.Topic
	req.Topics = append(req.Topics, topic)
	resp, err := req.RequestWith(x.Ctx(), x.raw)
	require.NoError(x, err)
	for _, p := range resp.Topics[0].Partitions {
		if p.Leader == node {
			led = append(led, p.Partition)
		}
	}
	return led
}

// verdict counts the inputs that are in the output twice, and why.
func (x *torture) verdict() {
	l := x.ledger
	why := make(map[string]int)
	for v, committed := range x.distinct(x.out) {
		if len(committed) > 1 {
			because := l.explain(v, committed)
			why[because] += len(committed) - 1
			if because == caseUnknown || because == caseUnmatched {
				x.Log(committed, l.history(v))
			}
		}
	}
	moves, deaths := 0, 0
	for p := range int32(partitions) {
		moves, deaths = moves+len(l.moves[p]), deaths+len(l.deaths[p])
	}
	x.Logf("%d inputs in %d attempts; %d workers killed or stopped, %d leaders moved, %d partitions' leaders killed, markers stalled %d times; duplicates: %v",
		x.sent, len(l.attempts), x.kills, moves, deaths, len(l.stalls), why)
	if x.held {
		require.Empty(x, why, "inputs that are in two committed transactions")
	}
	require.Zero(x, why[caseUnknown]+why[caseUnmatched], "duplicates that KIP-1289 does not concede: %v", why)
}

// distinct reads what is committed, and of which transactions each value is.
func (k *kit) distinct(topic string) map[string][]ident {
	k.Helper()
	rs, err := k.emb.ReadCommitted(k.Ctx(), topic)
	require.NoError(k, err)
	of := make(map[string][]ident)
	for _, r := range rs {
		v := string(r.Value)
		of[v] = append(of[v], ident{r.ProducerID, r.ProducerEpoch})
	}
	return of
}

package e2e_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// A node coordinates forty sessions and has committed a transaction of each. It is
// frozen, another node takes over, and each session writes its second transaction
// and commits it: the EndTxn waits in the frozen node's socket. The node wakes and
// responds from its stale state, in which the second transaction never began and the first
// one is committed at the second one's epoch. No session may take that response as the
// outcome of its second transaction, or report that it was fenced.
func TestFrozenCoordinatorIsNotBelieved(t *testing.T) {
	kafkatest.Needs(t, kafkatest.DescribeTransactions)
	const frozen, other, sessions = 1, 2, 20
	c := kafkatest.Own(t, kafkatest.ThreeNodes())
	k := &kit{testkit.On(t, c, 1)}
	require.NoError(t, c.MoveLeader(k.Ctx(), k.Topic, 0, other))
	// Fixed lanes are connected before the freeze, so their requests reach the socket. Default lanes
	// also open connections to the frozen node, and those requests go to its successor.
	var log testkit.Log
	fixed := k.Client(netclient.CoordinatorLanes(4), kgo.WithLogger(&log))
	growing, err := netclient.New(kgo.SeedBrokers(k.Seeds...))
	require.NoError(t, err)
	t.Cleanup(growing.Close)
	var owners []*owner
	for i := 0; len(owners) < 2*sessions; i++ {
		id := fmt.Sprint("owner-", i)
		node, err := c.CoordinatorOf(k.Ctx(), id)
		require.NoError(t, err)
		if node == frozen {
			nc := fixed
			if len(owners) >= sessions {
				nc = growing
			}
			s := k.Session(nc, id)
			owners = append(owners, &owner{s: s, p: k.producer(s), prepares: len(owners)%2 == 0})
		}
	}
	require.NoError(t, each(owners, func(o *owner) error { return o.first(k) }))

	require.NoError(t, c.Stop(frozen))
	require.Eventually(t, func() bool {
		node, err := c.CoordinatorOf(k.Ctx(), owners[0].s.TransactionalID())
		return err == nil && node != frozen
	}, quiet, 100*time.Millisecond, "another node takes over")
	for _, o := range owners {
		require.Eventually(t, func() bool {
			_, err := kafkatest.DescribeTxn(k.Within(time.Second), c, o.s.TransactionalID())
			return err == nil
		}, quiet, 10*time.Millisecond, "the successor has loaded its state")
	}
	// Some first writes fail, as they do while a successor loads. Their Commit begins with a query, which gets stale state too.
	failedAdds := k.Net.Inject(faultnet.Fault{
		Key: int16(kmsg.Produce), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.NotEnoughReplicas.Code, Times: 6,
	})
	before := k.commitRequests()
	var commits errgroup.Group
	commits.Go(func() error { return each(owners, func(o *owner) error { return o.second(k) }) })
	require.Eventually(t, func() bool { return k.commitRequests() >= before+sessions }, quiet, 10*time.Millisecond,
		"each session with fixed lanes has sent the first request of its commit")
	require.Positive(t, failedAdds.Hits())
	require.NoError(t, c.Continue(frozen))
	woken := time.Now()
	require.NoError(t, c.Unwedge(k.Ctx()))
	require.NoError(t, commits.Wait())
	t.Logf("every commit was resolved %v after the frozen node had woken", time.Since(woken))

	// New sessions abort the transactions that are still open.
	require.NoError(t, each(owners, func(o *owner) error { return k.Session(fixed, o.s.TransactionalID()).Initialize(k.Ctx()) }))
	seen := testkit.Values(k.Committed())
	committed := 0
	var wrong []string
	for _, o := range owners {
		visible := slices.Contains(seen, o.value(2))
		if o.err == nil {
			committed++
		}
		if txnsession.IsFenced(o.err) || o.err == nil && !visible || txnsession.IsNotCommitted(o.err) && (visible || o.open) {
			wrong = append(wrong, fmt.Sprintf("%s: prepared %t, visible %t, still open %t: Commit returned %v; the evidence: %s",
				o.s.TransactionalID(), o.prepares, visible, o.open, o.err, o.evidence))
		}
	}
	if len(wrong) > 0 {
		t.Errorf("the results are wrong:\n%s", strings.Join(wrong, "\n"))
	}
	require.Positive(t, committed)
	require.Empty(t, log.Lines("has forgotten a transaction"))
}

// commitRequests counts the EndTxn requests, and the queries on their connections. Background queries use other connections.
func (k *kit) commitRequests() (n int) {
	isCoordinatorLane := make(map[uint64]bool)
	for _, r := range k.Net.Log() {
		isEnd := r.Key == int16(kmsg.EndTxn)
		if isEnd {
			isCoordinatorLane[r.Conn] = true
		}
		isQueryOfCommit := r.Key == int16(kmsg.DescribeTransactions) && isCoordinatorLane[r.Conn]
		if isEnd || isQueryOfCommit {
			n++
		}
	}
	return n
}

// owner is one of the sessions, with the result of its second commit.
type owner struct {
	s        *txnsession.Session
	p        *producer.Producer
	prepares bool
	err      error
	evidence string
	open     bool // at the coordinator, after the Commit
}

func (o *owner) value(transaction int) string {
	return fmt.Sprintf("%s transaction %d", o.s.TransactionalID(), transaction)
}

// first commits a transaction and returns when its markers are written.
func (o *owner) first(k *kit) error {
	if err := o.s.Initialize(k.Ctx()); err != nil {
		return err
	}
	if err := o.write(k, 1); err != nil {
		return err
	}
	if err := o.s.Commit(k.Ctx()); err != nil {
		return err
	}
	_, err := kafkatest.AwaitTxn(k.Ctx(), k.Kafka, o.s.TransactionalID())
	return err
}

// second commits another transaction, again while the outcome is unknown.
func (o *owner) second(k *kit) error {
	if err := o.write(k, 2); err != nil {
		return err
	}
	if o.prepares {
		if _, err := o.s.Prepare(k.Ctx()); err != nil {
			return err
		}
	}
	ctx := k.Ctx()
	o.err = o.s.Commit(ctx)
	for txnsession.IsOutcomeUnknown(o.err) && ctx.Err() == nil && o.s.State() == txnsession.StateCommitting {
		o.err = o.s.Commit(ctx)
	}
	out, err := o.s.Outcome(k.Ctx())
	if err != nil {
		return err
	}
	o.evidence = out.Evidence.Text
	now, err := kafkatest.DescribeTxn(k.Ctx(), k.Kafka, o.s.TransactionalID())
	o.open = now.State == "Ongoing"
	return err
}

func (o *owner) write(k *kit, transaction int) error {
	if err := o.s.Begin(k.Ctx()); err != nil {
		return err
	}
	return o.p.ProduceSync(k.Ctx(), record(0, o.value(transaction))).FirstErr()
}

// each calls do for all owners concurrently.
func each(owners []*owner, do func(*owner) error) error {
	var all errgroup.Group
	for _, o := range owners {
		all.Go(func() error { return do(o) })
	}
	return all.Wait()
}

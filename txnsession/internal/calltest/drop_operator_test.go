package calltest_test

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/shareconsumer"
)

// groupSessionTimeout is Kafka's default, after which a dead member no longer blocks a reset.
const groupSessionTimeout = 45 * time.Second

// operator moves a group's offsets forward while it has no members, and says in the claim log what that was for.
type operator struct {
	*process
	g *shareGroup

	mu      sync.Mutex
	skipped map[int]time.Time // since when no Poll may return an order
}

func newOperator(g *shareGroup) *operator {
	return &operator{process: g.newProcess("operator"), g: g, skipped: make(map[int]time.Time)}
}

// moveForward moves a partition past an unfinished order. Finished ones may lie on both sides of it.
func (o *operator) moveForward() {
	g := o.g
	g.committing.Wait()
	testkit.Pause(groupSessionTimeout + settleDelay)
	placed, err := g.cluster.ReadCommitted(g.Context(), ordersTopic)
	require.NoError(g, err)
	starts := o.starts()
	candidates := slices.DeleteFunc(slices.Clone(placed), func(r *kgo.Record) bool {
		start, isRead := starts.Lookup(ordersTopic, r.Partition)
		return !isRead || r.Offset < start.StartOffset || !slices.Contains(g.unfinishedOrders(), orderOf(r))
	})
	if len(candidates) == 0 {
		return
	}
	last := pick(g.dice, candidates...)
	var offsets kadm.Offsets
	offsets.AddOffset(ordersTopic, last.Partition, last.Offset+1, -1)
	altered, err := kadm.NewClient(o.client.KgoClient()).AlterShareGroupOffsets(o.ctx(), groupName, offsets)
	require.NoError(g, errors.Join(err, altered.Error()))
	o.did(fmt.Sprint("moved partition ", last.Partition, " past order ", orderOf(last)), nil)

	if g.seen.note("a member started before the operator's decision", g.oneIn(2) && !g.acquisitions.reaches(last)) {
		o.checkMemberRefuses()
	}
	if g.seen.note("the operator recovered the passed orders", g.oneIn(2)) {
		o.succeeds("MarkDropped", shareconsumer.MarkDropped(o.ctx(), o.client, claimsTopic, groupName, ordersTopic, last.Partition))
		return
	}
	o.succeeds("MarkSkipped", shareconsumer.MarkSkipped(o.ctx(), o.client, claimsTopic, groupName, ordersTopic, last.Partition))
	for _, r := range placed {
		if r.Partition == last.Partition && r.Offset <= last.Offset && !o.hasSkipped(orderOf(r)) {
			o.skipped[orderOf(r)] = time.Now()
		}
	}
}

func orderOf(r *kgo.Record) int {
	order, _ := strconv.Atoi(string(r.Value))
	return order
}

func (o *operator) starts() kadm.ShareOffsets {
	described, err := kadm.NewClient(o.client.KgoClient()).DescribeShareGroupOffsets(o.ctx(), groupName)
	require.NoError(o.g, errors.Join(err, described.Error()))
	return described[groupName].Offsets
}

// checkMemberRefuses requires that a new member does not guess what the move was for.
func (o *operator) checkMemberRefuses() {
	m := o.g.newMember()
	defer m.close()
	batch, err := m.consumer.Poll(m.within(6*time.Second), 0)
	assert.True(o.g, asksForDecision(err), "a member starts behind a move, with %v", err)
	assert.Empty(o.g, batch.Records)
	m.checkConsumerErr(shareconsumer.ErrClaimLogConfig)
}

func asksForDecision(err error) bool {
	return errors.Is(err, shareconsumer.ErrClaimLogConfig) && strings.Contains(err.Error(), "ktxn claims recover")
}

// recoverUnseenDrops follows the advice of a member that asks for a decision although nobody has moved the offsets. That
// is right only if a member has died before it could note a redelivery, which takes a limit that allows just one.
func (o *operator) recoverUnseenDrops(why error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.g.deliveryLimit > 2 || !o.g.hasDeaths.Load() {
		o.g.Errorf("false alarm: nobody has moved the offsets: %v", why)
	}
	o.succeeds("MarkDropped", shareconsumer.MarkDropped(o.ctx(), o.client, claimsTopic, groupName, ordersTopic))
}

// hasSkipped may be called on a nil operator.
func (o *operator) hasSkipped(order int) bool { return o != nil && !o.skipped[order].IsZero() }

func (o *operator) checkIsWithheld(order int, ds []*delivery) {
	isLate := func(d *delivery) bool { return !d.polled.Before(o.skipped[order]) }
	if o.g.seen.note("an order was skipped", o.hasSkipped(order)) && slices.ContainsFunc(ds, isLate) {
		o.g.Errorf("skipped, and delivered: %v", ds)
	}
}

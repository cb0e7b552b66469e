package loop

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnsession"
)

// GroupConfig says how a consumer group is read.
type GroupConfig struct {
	// Opts are those of the kgo client, with the group and its topics.
	Opts []kgo.Opt
	// Values has the values for the client's context.
	Values context.Context
	// IDPrefix is what the transactional ids begin with.
	IDPrefix string
	// The user's callbacks, each of which may be nil.
	OnAssigned, OnRevoked, OnLost func(context.Context, *kgo.Client, map[string][]int32)
	OnBlocked                     func(context.Context, *kgo.Client)
}

// Group is a consumer group as a source. A rebalance waits while records are processed or pending,
// but not for kept ones: those of a revoked partition are dropped, and its next owner reads them
// again.
type Group struct {
	*membership

	m   *Member[*kgo.Record]
	cfg GroupConfig

	read     map[Partition]*position // of the partitions that records were polled from
	ahead    map[*position]bool      // those that were read further than is committed
	sent     map[*position]int64     // the offsets in the transaction
	paused   map[Partition]bool
	mustJoin bool // the positions may be wrong: begin anew, at the group's offsets
}

// Partition is a partition of a topic.
type Partition struct {
	Topic string
	Index int32
}

// position is how far a partition was read, since it was assigned.
type position struct {
	*assignment

	next       kgo.EpochOffset // after all that was polled, markers included
	lastRecord int64           // offset of the last record that is no marker; -1: none
	committed  int64           // by this member; 0: nothing
}

// onlyMarkersLeft reports whether all records are committed.
func (p *position) onlyMarkersLeft() bool { return p.committed > p.lastRecord }

var errRevoked = errors.New("the group has taken the partitions away, and another member may process their records")

// NewGroup begins to join the group.
func NewGroup(m *Member[*kgo.Record], cfg GroupConfig) (*Group, error) {
	g := &Group{m: m, cfg: cfg}
	return g, g.join()
}

func (g *Group) join() error {
	ms, err := newMembership(g.m, g.cfg)
	if err != nil {
		return err
	}
	*g = Group{
		m: g.m, cfg: g.cfg, membership: ms,
		read: make(map[Partition]*position), ahead: make(map[*position]bool), sent: make(map[*position]int64), paused: make(map[Partition]bool),
	}
	return nil
}

// IDs returns the transactional ids for the next transaction, or nil if the member has no partition.
func (g *Group) IDs() *IDs { return g.ids() }

// Close leaves the group.
func (g *Group) Close() { g.leave() }

// Poll returns nothing if a rebalance waits for the pending records.
func (g *Group) Poll(ctx context.Context, limit int) ([]*kgo.Record, error) {
	pending := &g.m.Pending
	if pending.Any() && (g.rebalanceWaits.Load() || g.changed.Load()) {
		pending.CommitAt = time.Now()
		return nil, nil
	}
	g.pauseWhereKept()
	if ctx.Err() != nil || pending.Any() {
		var noWait context.Context // nil has kgo return what it has
		return g.take(g.cl.PollRecords(noWait, limit))
	}
	for p := range g.ahead {
		if p.onlyMarkersLeft() { // or the group's lag would never be 0
			pending.markers = true
			pending.CommitBy(time.Now(), time.Now())
			return nil, nil
		}
	}
	g.allowRebalance()
	fetches := g.cl.PollRecords(ctx, limit)
	g.dropRevoked()
	return g.take(fetches)
}

// take notes how far a poll has read, and returns its records without the markers.
func (g *Group) take(fetches kgo.Fetches) (recs []*kgo.Record, err error) {
	recs = make([]*kgo.Record, 0, fetches.NumRecords())
	fetches.EachPartition(func(f kgo.FetchTopicPartition) {
		if f.Err != nil && (err == nil || g.m.IsPermanent(f.Err)) {
			if err = f.Err; f.Topic != "" {
				err = fmt.Errorf("partition %d of topic %q: %w", f.Partition, f.Topic, err)
			}
		}
		if len(f.Records) == 0 {
			return
		}
		key := Partition{f.Topic, f.Partition}
		p := g.read[key]
		if p == nil {
			p = &position{assignment: g.assignmentOf(key), lastRecord: -1}
			g.read[key] = p
		}
		for _, r := range f.Records {
			if !r.Attrs.IsControl() {
				recs = append(recs, r)
				p.lastRecord, p.committed = r.Offset, min(p.committed, r.Offset) // a log may have been truncated
			}
		}
		p.next, g.ahead[p] = after(f.Records[len(f.Records)-1]), true
	})
	return recs, err
}

func after(r *kgo.Record) kgo.EpochOffset {
	return kgo.EpochOffset{Epoch: r.LeaderEpoch, Offset: r.Offset + 1}
}

// pauseWhereKept stops fetching from partitions whose records pile up behind one that fails.
func (g *Group) pauseWhereKept() {
	if len(g.m.Kept) == 0 && len(g.paused) == 0 {
		return
	}
	kept := make(map[Partition]int)
	for _, b := range g.m.Kept {
		for _, r := range b.Records {
			kept[Partition{r.Topic, r.Partition}]++
		}
	}
	for p := range g.paused {
		if kept[p] < MaxKept {
			delete(g.paused, p)
			g.cl.ResumeFetchPartitions(map[string][]int32{p.Topic: {p.Index}})
		}
	}
	for p, n := range kept {
		if n >= MaxKept && !g.paused[p] {
			g.paused[p] = true
			g.cl.PauseFetchPartitions(map[string][]int32{p.Topic: {p.Index}})
		}
	}
}

// AsRead returns the records themselves: the application gets copies.
func (*Group) AsRead(recs []*kgo.Record) []*kgo.Record { return recs }

// Sort orders the records of each partition.
func (*Group) Sort(recs []*kgo.Record) { slices.SortFunc(recs, compareRecords) }

// Acknowledge sends the offsets after the pending records.
//
// A broker compares only the member's generation, not its partitions. But a partition is revoked
// before the member joins a generation in which another one has it. So the generation is read first:
// if the partitions are still the member's afterwards, it is valid for them.
func (g *Group) Acknowledge(ctx context.Context, s *txnsession.Session) error {
	member := txnsession.GroupOf(g.cl)
	offsets := make(map[string]map[int32]kgo.EpochOffset)
	clear(g.sent)
	for p, next := range g.nextOffsets() {
		switch {
		case p.revoked.Load(), member.MemberID == "":
			return errRevoked
		case p.memberID != member.MemberID:
			// The group has expelled the member while it joined. kgo has joined again under
			// a new id, and has kept its positions.
			g.mustJoin = true
			return errRevoked
		}
		if offsets[p.Topic] == nil {
			offsets[p.Topic] = make(map[int32]kgo.EpochOffset)
		}
		offsets[p.Topic][p.Index], g.sent[p] = next, next.Offset
	}
	err := s.SendOffsets(ctx, offsets, member)
	if isAny(err, kerr.UnknownTopicOrPartition, kerr.UnknownTopicID) {
		// A topic was deleted, and kgo keeps its partitions. Its records would fail each
		// transaction, and hold up those of the other topics.
		g.mustJoin = true
	}
	return err
}

// nextOffsets returns where the group is to go on once the pending records are committed.
func (g *Group) nextOffsets() map[*position]kgo.EpochOffset {
	next := make(map[*position]kgo.EpochOffset, len(g.ahead))
	for p := range g.ahead {
		if p.onlyMarkersLeft() {
			next[p] = p.next
		}
	}
	for _, recs := range [][]*kgo.Record{g.m.Pending.Accept, g.m.Pending.Reject} {
		var p *position
		for _, r := range slices.Backward(recs) {
			if p != nil && p.Index == r.Partition && p.Topic == r.Topic {
				continue
			}
			switch p = g.read[Partition{r.Topic, r.Partition}]; {
			case r.Offset == p.lastRecord:
				next[p] = p.next
			case r.Offset >= next[p].Offset:
				next[p] = after(r)
			}
		}
	}
	return next
}

// Settle notes the committed offsets. If the outcome is unknown, only the group can tell where to
// go on.
func (g *Group) Settle(v txnsession.Verdict) {
	if v != txnsession.Committed {
		g.mustJoin = true
		return
	}
	for p, offset := range g.sent {
		if p.committed = offset; offset == p.next.Offset {
			delete(g.ahead, p)
		}
	}
}

// DropLost lets a rebalance happen, unless records are pending.
func (g *Group) DropLost() error {
	switch {
	case g.m.Pending.Any():
	case g.mustJoin:
		g.leave()
		g.m.Kept = nil
		if err := g.join(); err != nil {
			return g.m.End("join", 0, err)
		}
	default:
		g.letRebalancePass()
		g.dropRevoked()
	}
	return nil
}

func (g *Group) dropRevoked() {
	if !g.changed.Swap(false) {
		return
	}
	for key, p := range g.read {
		if p.revoked.Load() {
			delete(g.read, key)
			delete(g.ahead, p)
		}
	}
	g.m.RemoveKept(func(r *kgo.Record) bool { return g.read[Partition{r.Topic, r.Partition}] == nil })
}

// KeptFor bounds a wait while records are kept: a rebalance may have taken them meanwhile, and their
// partitions must not stay paused.
func (g *Group) KeptFor() (time.Duration, bool) { return time.Second, len(g.m.Kept) > 0 }

// ReleaseAll has nothing to do: the next owner begins at the committed offsets.
func (*Group) ReleaseAll() error { return nil }

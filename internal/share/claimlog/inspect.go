package claimlog

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Inspect reads a claim log, and a group's state in it unless group is empty. It writes nothing.
func Inspect(ctx context.Context, tc *transport.Client, topic, group string) (*Status, error) {
	l := New(tc, topic, group)
	l.close() // a closed log can be read, but never trims the topic
	exists, err := query.TopicExists(ctx, tc, topic)
	if err != nil {
		return nil, l.explain("checking", err)
	}
	status := &Status{Exists: exists}
	if !exists {
		return status, nil
	}
	if err := l.check(ctx); isDefect(err) {
		status.Misconfigured = err
	} else if err != nil {
		return nil, err
	}
	_, err = query.ConfigValues(ctx, tc, transport.AnyNode(), kmsg.ConfigResourceTypeTopic, topic)
	status.ConfigsHidden = errors.Is(err, kerr.TopicAuthorizationFailed)

	seen := &contents{group: group, open: make(map[int64]OpenClaim)}
	if err := l.readAll(ctx, seen); isDefect(err) {
		status.Unreadable = err
		return status, nil
	} else if err != nil {
		return nil, err
	}
	status.Start = l.view.start
	status.End = l.view.Next()
	status.Records = seen.records
	status.Bytes = seen.bytes
	byOffset := func(a, b OpenClaim) int { return cmp.Compare(a.Offset, b.Offset) }
	for _, claim := range slices.SortedFunc(maps.Values(seen.open), byOffset) {
		if ids, _ := tc.TransactionalIDs(ctx, claim.ProducerID); len(ids) == 1 { // best effort
			claim.TransactionalID = ids[0]
		}
		status.Open = append(status.Open, claim)
	}
	status.Groups = l.view.groups()
	if slices.Contains(status.Groups, group) {
		status.Group, err = l.inspectGroup(ctx, seen)
		if err != nil {
			return nil, err
		}
	}
	return status, nil
}

// groups returns the sorted names of the groups that have a claim, a checkpoint or a baseline.
func (v *View) groups() []string {
	groups := make([]string, 0, len(v.done))
	for name := range v.done {
		groups = append(groups, groupIn(name))
	}
	slices.Sort(groups)
	return slices.Compact(groups)
}

// isDefect reports whether err describes the log rather than this user's access to it.
func isDefect(err error) bool {
	isMisconfigured := errors.Is(err, ErrConfig) && !errors.Is(err, kerr.TopicAuthorizationFailed)
	return errors.Is(err, ErrLost) || isMisconfigured
}

// contents summarizes the entries that a view has read.
type contents struct {
	group          string
	view           *View               // the view that has read the entries
	records, bytes int64               // the number of claims and checkpoints, and the size of their values
	open           map[int64]OpenClaim // the first claim of each open transaction, by producer ID
	checkpoint     *Entry              // the last checkpoint that lists group, or nil
}

// add counts an entry that v has just applied. rec is the decoded value of r.
func (c *contents) add(v *View, r *kgo.Record, rec Record) {
	if c.view != v { // the log was trimmed, and is being read again from its new start
		*c = contents{group: c.group, view: v, open: make(map[int64]OpenClaim)}
	}
	if r.Attrs.IsControl() {
		delete(c.open, r.ProducerID)
		return
	}
	c.records++
	c.bytes += int64(len(r.Value))
	entry := Entry{Offset: r.Offset, Time: r.Timestamp}
	if _, listsGroup := rec.Checkpoint[c.group]; listsGroup && rec.isCheckpoint() {
		c.checkpoint = &entry
	}
	claims := v.open[r.ProducerID]
	isFirstOfTransaction := len(claims) == 1 && claims[0].offset == r.Offset
	if isFirstOfTransaction {
		c.open[r.ProducerID] = OpenClaim{Entry: entry, Group: rec.Claim.Group, ProducerID: r.ProducerID}
	}
}

// readAll is like Open, but accepts any topic settings.
func (l *Log) readAll(ctx context.Context, into *contents) error {
	t, err := l.existing(ctx)
	if err != nil {
		return err
	}
	l.id = t.ID
	l.observe = into.add
	if err := l.begin(ctx); err != nil {
		return err
	}
	return l.ReadToEnd(ctx)
}

// inspectGroup returns the group's state in the log, compared with the start offsets that the brokers report.
func (l *Log) inspectGroup(ctx context.Context, seen *contents) (*GroupStatus, error) {
	res := l.tc.Lookup().Do(ctx, query.MetadataCall()) // the log has only topic IDs
	if res.Err != nil {
		return nil, res.Err
	}
	names := make(map[[16]byte]string)
	for _, t := range res.Resp.(*kmsg.MetadataResponse).Topics {
		names[t.TopicID] = transport.Text(t.Topic)
	}
	starts, err := l.starts(ctx, nil)
	if err != nil {
		return nil, err
	}
	g := &GroupStatus{Generation: l.view.Generation(l.group), Checkpoint: seen.checkpoint}
	partitions := make(map[Partition]DoneOffsets)
	for p := range starts {
		partitions[p] = DoneOffsets{}
	}
	maps.Copy(partitions, l.view.done[l.group].Partitions)
	reached := l.view.reached(l.group)
	var topics []string
	for p, done := range partitions {
		row := PartitionStatus{Topic: names[p.TopicID], TopicID: p.TopicID, Partition: p.Index, DoneBelow: done.Floor, LastDone: -1, Verified: -1, Start: -1, Lag: -1}
		if len(done.Above) > 0 && done.Above[0].First == done.Floor {
			row.DoneBelow = done.Above[0].Last + 1
		}
		if had, ok := reached[p]; ok {
			row.LastDone = had.lastDone
		}
		if verified, ok := l.view.Verified(l.group, p); ok {
			row.Verified = verified
		}
		if at, ok := starts[p]; ok && at.start >= 0 {
			row.Start = at.start
			row.Lag = at.lag
		}
		if row.Topic != "" && !slices.Contains(topics, row.Topic) {
			topics = append(topics, row.Topic)
		}
		g.Partitions = append(g.Partitions, row)
	}
	slices.SortFunc(g.Partitions, func(a, b PartitionStatus) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), slices.Compare(a.TopicID[:], b.TopicID[:]), cmp.Compare(a.Partition, b.Partition))
	})
	if len(topics) == 0 {
		return g, nil
	}
	slices.Sort(topics)
	_, err = l.compareProgress(ctx, topics)
	switch {
	case errors.Is(err, errReset):
		g.Rewound = err
	case errors.Is(err, errNoStart), errors.Is(err, errUnavailable):
		g.NoStart = err
	case err != nil:
		return nil, err
	default:
		return g, l.addGaps(ctx, g, topics)
	}
	return g, nil
}

// addGaps sets the Gaps of g's partitions. As in a survey, it reads the log after the group's positions.
func (l *Log) addGaps(ctx context.Context, g *GroupStatus, topics []string) error {
	ps, err := l.positions(ctx, topics, nil)
	if err == nil {
		err = l.ReadToEnd(ctx)
	}
	if err != nil {
		return err
	}
	for i, row := range g.Partitions {
		p := Partition{row.TopicID, row.Partition}
		g.Partitions[i].Gaps = l.view.unclaimedGaps(l.group, p, ps.passed(p))
	}
	return nil
}

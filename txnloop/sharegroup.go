package txnloop

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/link"
	"github.com/ktxn/ktxn/internal/loop"
	"github.com/ktxn/ktxn/shareconsumer"
)

// ShareGroup reads topics as a member of a share group: any number of members share the
// records, even those of one partition, in no order. Set up two things once, or Run fails:
//
//   - A claim log, unless the brokers have KIP-1289, which no release does. Make the topic
//     ktxn-claims with [shareconsumer.CreateClaimLog], or name another one with
//     [shareconsumer.ClaimLog] in opts.
//   - The group's share.auto.offset.reset and share.isolation.level, with
//     [shareconsumer.SetGroupConfig]. By default Kafka skips what the topics have, and
//     delivers aborted records ([ErrGroupNotSetUp]).
//
// Retries use up none of a record's deliveries. A member that stops, dies or loses its
// connection uses up one. A record that is not done in its last delivery goes to the
// [DeadLetters] topic, or Run ends with its offset. Only a process that dies during that
// delivery cannot report it: raise share.delivery.count.limit, which is 5.
func ShareGroup(group string, topics []string, opts ...shareconsumer.Opt) Source {
	topics, opts = slices.Clone(topics), slices.Clone(opts)
	return source{group, func(l *Loop) (prepareFunc, error) {
		g := &shareGroup{l: l}
		return g.prepare, errors.Join(l.cfg.checkTopics(topics), g.configure(topics, opts))
	}}
}

// ShareGroupMatching is [ShareGroup] for the topics whose names match, but for the dead letter
// topic, the claim log and Kafka's own. It looks for new ones every 30 s.
func ShareGroupMatching(group string, topics *regexp.Regexp, opts ...shareconsumer.Opt) Source {
	opts = slices.Clone(opts)
	return source{group, func(l *Loop) (prepareFunc, error) {
		if topics == nil {
			return nil, errors.New("the regular expression is nil")
		}
		g := &shareGroup{l: l, pattern: topics}
		return g.prepare, g.configure(nil, opts)
	}}
}

type shareGroup struct {
	l        *Loop
	pattern  *regexp.Regexp
	opts     []shareconsumer.Opt
	claimLog string // that opts name
}

func (g *shareGroup) configure(topics []string, opts []shareconsumer.Opt) (err error) {
	if err := refuse(opts); err != nil {
		return err
	}
	g.opts = append([]shareconsumer.Opt{
		shareconsumer.Topics(topics...), shareconsumer.MaxRecords(int32(max(g.l.cfg.maxRecords, 1))),
		link.StrictIfPossible().(shareconsumer.Opt),
	}, opts...)
	g.claimLog, err = link.ClaimLogOf(g.opts)
	return err
}

func (g *shareGroup) prepare(ctx context.Context) (memberFunc, error) {
	claimLog, err := loop.FindClaimLog(ctx, g.l.nc, g.claimLog)
	return func(ctx context.Context, number int) error { return g.run(ctx, number, claimLog) }, err
}

func (g *shareGroup) run(ctx context.Context, number int, claimLog string) error {
	l := g.l
	w := newWorker(ctx, l, number, func(r *shareconsumer.Record) *kgo.Record { return r.Record })
	m := w.m
	defer m.EndContexts()
	share, err := loop.NewShare(m, loop.ShareConfig{Group: l.group, ClaimLog: claimLog, Opts: g.opts, EndsAtLoss: true, ErrorsOf: errorsOf})
	if err != nil {
		return m.StartFailed(err)
	}
	defer share.Close()
	if err := errors.Join(share.CheckSettings(), share.CheckTransactional(), m.FindDeadLetterTopic()); err != nil {
		return m.StartFailed(err)
	}
	if g.pattern != nil {
		share.SubscribeMatching(g.pattern)
	}
	prefix := l.cfg.idPrefix + l.group
	if number == 0 {
		share.WatchMembers(prefix)
	}
	ids := share.MemberIDs(prefix)
	w.giveUp, w.peek = share.GiveUp, share.PeekBehind
	w.pollMore = func() ([]*shareconsumer.Record, error) { return g.pollMore(m) }
	return w.run(share, func() *loop.IDs { return ids })
}

// errorsOf keeps the dead letter of a last delivery from having another record's error as its own.
func errorsOf(b loop.Batch[*shareconsumer.Record]) map[*shareconsumer.Record]error {
	errs := make(map[*shareconsumer.Record]error)
	named, _ := errors.AsType[*RecordError](b.Err)
	for _, r := range b.Records {
		if named != nil && !named.names(r.Record) {
			errs[r] = fmt.Errorf("another record of the same call has failed: %w", b.Err)
		}
	}
	return errs
}

const (
	// maxPendingLocks is from how many records on a transaction is committed. A broker gives out
	// only so many locks for a partition, to all members together.
	maxPendingLocks = 200
	// fetchTime is how long a fetch may take if records wait.
	fetchTime = 10 * time.Millisecond
)

// pollMore returns more records for the open transaction. A share consumer fetches only when it is
// asked, and the acknowledgements would wait behind a fetch that finds nothing. So it is asked only
// if all polls so far were full.
func (g *shareGroup) pollMore(m *loop.Member[*shareconsumer.Record]) ([]*shareconsumer.Record, error) {
	limit := g.l.cfg.maxRecords
	if n := m.Pending.Size(); n%limit != 0 || n >= maxPendingLocks {
		return nil, nil
	}
	ctx, cancel := m.Until(time.Now().Add(fetchTime))
	defer cancel()
	return m.Poll(ctx, limit)
}

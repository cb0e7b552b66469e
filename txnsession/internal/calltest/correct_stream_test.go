package calltest_test

import (
	"context"
	"errors"
	"slices"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnsession"
)

// stream is the part of a service that copies a partition, and sends its offsets in the same transactions.
type stream struct {
	*service
	consumer *kgo.Client
	transact transactor
	left     int // records that are not committed yet

	// sendsEachPoll is set on a shared pool of one session. Another request's abort between two polls can look like a
	// forgotten Rewind there, so Rewind's documentation asks for the offsets of each poll.
	sendsEachPoll bool
}

func (v *service) newStream() *stream {
	consumer, err := kgo.NewClient(append(v.cluster.Opts(), kgo.ConsumerGroup(groupName), kgo.ConsumeTopics(ordersTopic),
		kgo.DisableAutoCommit(), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	require.NoError(v, err)
	v.Cleanup(consumer.Close)
	s := &stream{service: v, consumer: consumer, transact: v.inPool(v.pool), left: 4 + v.intN(10)}
	s.sendsEachPoll = v.poolSize == 1
	if v.oneIn(3) {
		s.sendsEachPoll = false
		s.transact = v.inSession(v.newOwnSession(v.host, "stream"))
	}
	require.NoError(v, consumer.ProduceSync(v.host.ctx(), v.newRecords(s.left, ordersTopic)...).FirstErr())
	return s
}

func (s *stream) run() {
	for s.left > 0 && !s.Failed() {
		s.copyBatch(s.reuseOr(s.limit(context.Background())))
	}
}

// copyBatch commits the records of a few polls, or aborts and rewinds.
func (s *stream) copyBatch(ctx context.Context) {
	polls, records := s.gather(ctx)
	sent := polls
	if s.oneIn(2) && !s.sendsEachPoll {
		sent = polls[len(polls)-1:] // its offset covers the earlier polls
	}
	a := s.newAttempt(records)
	err := s.transact(ctx, func(ctx context.Context, session *txnsession.Session) error {
		a.write(ctx, session)
		if s.oneIn(8) {
			return errRollback
		}
		for _, polled := range sent {
			if err := session.SendOffsets(s.derive(ctx), polled.Offsets, polled.Group); err != nil {
				return err
			}
		}
		if s.oneIn(8) {
			return errRollback
		}
		return nil
	})
	if s.seen.note("a stream rewinds", errors.Is(err, errRollback)) {
		for _, polled := range slices.Backward(polls) {
			polled.Rewind()
		}
		return
	}
	s.host.succeeds("a transaction with offsets", err)
	s.host.succeeds("producing", a.result())
	s.left -= len(records)
}

// gather polls at least once, and returns the output for the records.
func (s *stream) gather(ctx context.Context) (polls []txnsession.Polled, output []*kgo.Record) {
	for range 1 + s.intN(3) {
		fetches := s.consumer.PollRecords(ctx, 1+s.intN(2))
		s.host.succeeds("PollRecords", fetches.Err())
		polls = append(polls, txnsession.PolledBy(s.consumer, fetches))
		for _, r := range fetches.Records() {
			r.Topic = pick(s.dice, topics...)
			output = append(output, r)
		}
		if len(output) == s.left {
			break
		}
		s.think()
	}
	return polls, output
}

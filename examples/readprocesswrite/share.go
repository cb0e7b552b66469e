package main

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/shareconsumer"
)

// share reads as a member of a share group. The acknowledgements of the lines are part of the
// transaction, by a claim log or by KIP-1289.
type share struct {
	w        *worker
	consumer *shareconsumer.Consumer
	acks     []shareconsumer.Ack // of the last poll
	joined   bool                // they are part of the transaction
}

func newShare(w *worker) (*share, error) {
	opts := []shareconsumer.Opt{
		shareconsumer.Topics(w.in),
		// The lines of one transaction, so that the other members get some too.
		shareconsumer.MaxRecords(int32(w.batch)), shareconsumer.MaxRecordsStrict(),
	}
	if w.claimLog != "" {
		opts = append(opts, shareconsumer.ClaimLog(w.claimLog))
	}
	consumer, err := shareconsumer.New(w.nc, w.name, opts...)
	if err != nil {
		return nil, err
	}
	return &share{w: w, consumer: consumer}, nil
}

func (s *share) poll(ctx context.Context, most int) ([]*kgo.Record, []error) {
	batch, err := s.consumer.Poll(ctx, most)
	var errs []error
	if err != nil && ctx.Err() == nil {
		errs = append(errs, err)
	}
	for _, e := range batch.Errs {
		errs = append(errs, e)
	}
	records := make([]*kgo.Record, len(batch.Records))
	for i, r := range batch.Records {
		records[i] = r.Record
	}
	s.acks, s.joined = shareconsumer.Accept(batch.Records...), false
	return records, errs
}

func (s *share) join(ctx context.Context) error {
	err := s.consumer.AcknowledgeTransactionally(ctx, s.w.session, s.acks...)
	s.joined = err == nil
	return err
}

// again releases the lines, so that a poll returns them again. If their acknowledgements were
// part of the aborted transaction, the next poll does so in any case.
func (s *share) again() {
	if s.joined {
		return
	}
	for _, a := range s.acks {
		a.Record.Ack(kgo.AckRelease)
	}
}

func (s *share) between() {}

// leave leaves the group, so that other members get this one's lines at once.
func (s *share) leave(ctx context.Context) error { return s.consumer.Close(ctx) }

func (s *share) close() {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_ = s.consumer.Close(ctx) // does not wait
}

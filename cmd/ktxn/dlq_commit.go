package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/replaytag"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// Limits on one transaction of a replay. The bytes fit a topic's default max.message.bytes.
const (
	replayTxnRecords = 1000
	replayTxnBytes   = 512 << 10
)

func newReplayProducer(c *cluster, topic string) (*producer.Producer, error) {
	const maxRecordBytes = 100 << 20 // the source topic's limit decides
	return producer.NewTransactional(c.nc, replayName(topic), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchMaxBytes(maxRecordBytes))
}

// takeOver fences any other replay, ends its transaction, and then reads the position again. In the
// opposite order, the other replay could commit in between, and both would send the same records.
func (r *replay) takeOver(ctx context.Context) error {
	topic := r.state.letters.Name
	name := replayName(topic)
	var err error
	if r.state.hasTopic {
		err = r.a.checkPositionTopic(ctx, r.c, name)
	} else {
		err = createPositionTopic(ctx, r.c, topic)
	}
	if err != nil {
		return err
	}
	ctx, cancel := withDLQStepTimeout(ctx)
	defer cancel()
	if err := r.out.Initialize(ctx); err != nil {
		return explainReplayFailure(err)
	}
	if err := query.RetryWithFreshMetadata(ctx, door.Of(r.c.nc), name, func() (bool, error) {
		r.state, err = readReplayState(ctx, r.c, topic)
		if err == nil && !r.state.hasTopic {
			return true, fmt.Errorf("a broker does not know topic %q", name)
		}
		return false, err
	}); err != nil {
		return err
	}
	if r.state.isOpen {
		err := fmt.Errorf("topic %q has an open transaction: another replay has taken over, or Kafka has lost a marker; if none is running, run", name)
		return &remedyError{err, r.a.suggestHanging("", name)}
	}
	return nil
}

// commitSteps commits steps, and moves a partition's position to next.
func (r *replay) commitSteps(ctx context.Context, partition int32, steps []replayStep, next int64) error {
	if r.state.next(partition) >= next {
		return nil
	}
	return r.commitInBatches(steps, func(batch, rest []replayStep) error {
		position := next
		if len(rest) > 0 {
			position = rest[0].Offset
		}
		if err := r.transact(ctx, batch, func(ctx context.Context) error { return r.storePosition(ctx, partition, position) }); err != nil {
			return err
		}
		for range position - r.state.next(partition) {
			r.step()
		}
		r.state.positions[partition] = position
		return nil
	})
}

// commitInBatches splits steps into transactions and calls commit for each, at least once even without steps.
// If a broker rejects a record, the batch is halved until that record is alone, so the steps before it are committed.
func (r *replay) commitInBatches(steps []replayStep, commit func(batch, rest []replayStep) error) error {
	const maxLostMarkers = 3
	size := replayTxnRecords
	lostMarkers := 0
	for {
		batch := firstReplaySteps(steps, size)
		err := commit(batch, steps[len(batch):])
		_, isRejected := errors.AsType[recordRejectedError](err)
		switch {
		case err == nil:
			r.count(batch)
			steps = steps[len(batch):]
			size = min(2*size, replayTxnRecords)
			if len(steps) == 0 {
				return nil
			}
		case isRejected && len(batch) > 1:
			size = len(batch) / 2
		case isRejected:
			return r.explainStop(batch[0], err)
		case errors.Is(err, txnsession.ErrLostMarker) && lostMarkers < maxLostMarkers: // the next Begin repairs it
			lostMarkers++
		default:
			return explainReplayFailure(err)
		}
	}
}

// firstReplaySteps returns the steps for one transaction: at most n, and at least one if there are any.
func firstReplaySteps(steps []replayStep, n int) []replayStep {
	bytes := 0
	for i, step := range steps {
		bytes += step.size()
		isTooLarge := i > 0 && bytes > replayTxnBytes
		if i == n || isTooLarge {
			return steps[:i]
		}
	}
	return steps
}

// count adds committed steps to the run's result.
func (r *replay) count(committed []replayStep) {
	for _, step := range committed {
		if !step.isLetter() {
			r.result.NotLetters++
		}
		if step.again != nil {
			r.result.Again++
		}
		if step.skipReason != nil {
			r.result.Skipped++
		} else {
			r.result.Replayed++
			r.result.BySource[step.SourceTopic]++
		}
	}
}

// transact commits steps together with what alsoWrite writes. After an error, it aborts if it can.
func (r *replay) transact(ctx context.Context, steps []replayStep, alsoWrite func(context.Context) error) error {
	if r.opts.dryRun {
		r.noteSkips("Would skip", steps)
		return nil
	}
	ctx, cancel := withDLQStepTimeout(ctx)
	defer cancel()
	if err := r.out.Begin(ctx); err != nil {
		return err
	}
	err := r.produce(ctx, steps)
	if err == nil {
		err = alsoWrite(ctx)
	}
	if err == nil {
		r.noteSkips("Skipping", steps) // before the commit, so that a kill cannot hide a skip
		err = r.out.Commit(ctx)
		if err == nil || !txnsession.IsAbortable(err) {
			return err
		}
	}
	if txnsession.IsFatal(err) || ctx.Err() != nil {
		return err
	}
	return cmp.Or(r.out.Abort(ctx), err) // only the abort tells whether a Produce was fenced
}

// produce writes the records of the steps that are not skipped, and waits for the brokers' responses.
func (r *replay) produce(ctx context.Context, steps []replayStep) error {
	var records []*kgo.Record
	for _, step := range steps {
		if step.again != nil {
			records = append(records, new(*step.again)) // the producer fills in the record, and a batch may be retried
		} else if step.skipReason == nil {
			records = append(records, step.Restore(step.to, r.opts.keepTimestamps))
		}
	}
	producerID := r.out.TransactionSession().ProducerID() // it can change between transactions
	for _, record := range records {
		record.Headers = append(slices.Clip(record.Headers), replaytag.ProducerHeaderFor(record, producerID))
	}
	err := r.out.ProduceSync(ctx, records...).FirstErr()
	if isRecordRejection(err) {
		return recordRejectedError{err}
	}
	return err
}

// storePosition adds a partition's position to the open transaction, both in the position topic and as a group offset.
func (r *replay) storePosition(ctx context.Context, partition int32, position int64) error {
	letters := r.state.letters
	stored, err := positionRecord(letters, partition, position)
	if err == nil {
		err = r.out.ProduceSync(ctx, stored).FirstErr()
	}
	if err != nil {
		return err
	}
	offsets := map[string]map[int32]kgo.EpochOffset{letters.Name: {partition: {Epoch: -1, Offset: position}}}
	return r.out.SendOffsets(ctx, offsets, txnsession.Unfenced(replayName(letters.Name))) // the transactional ID fences
}

func (r *replay) noteSkips(verb string, steps []replayStep) {
	for _, step := range steps {
		if step.skipReason != nil {
			r.notef("%s %s: %v.", verb, step.name(), step.skipReason)
		}
	}
}

// recordRejectedError is a failure that some replayed record causes each time it is sent.
type recordRejectedError struct{ error }

func (e recordRejectedError) Unwrap() error { return e.error }

func isRecordRejection(err error) bool {
	return slices.ContainsFunc([]error{
		kerr.MessageTooLarge, kerr.RecordListTooLarge, kerr.InvalidRecord, kerr.CorruptMessage, kerr.InvalidTimestamp, kerr.PolicyViolation,
		kerr.TopicAuthorizationFailed, kerr.UnknownTopicOrPartition, kerr.UnknownTopicID, kerr.InvalidTopicException,
	}, func(code error) bool { return errors.Is(err, code) })
}

func explainReplayFailure(err error) error {
	const rerun = "run the command again to continue, which repeats nothing"
	switch {
	case txnsession.IsFenced(err):
		return errors.New("another replay of this topic has taken over, and continues where this one has stopped")
	case txnsession.IsOutcomeUnknown(err):
		return exitf(exitUnknown, "the last transaction may have been committed: %s; %s", txnErrorText(err), rerun)
	}
	return fmt.Errorf("the replay has stopped: %s; %s", txnErrorText(err), rerun)
}

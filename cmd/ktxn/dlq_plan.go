package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
)

var (
	errReplayLimit  = errors.New("the limit is reached")
	errListedInSkip = errors.New("it is listed in --skip")
)

// replayStep is a dead letter to send, or to skip if there is a reason.
type replayStep struct {
	dlq.Letter

	to         dlq.Route
	skipReason error
	// again is the record to send for a stranded letter, of which Letter has only the place and the source topic.
	again *kgo.Record
}

func (s replayStep) isLetter() bool { return s.again != nil || s.IsDeadLetter() }

func (s replayStep) size() int {
	return dlq.Letter{Record: cmp.Or(s.again, s.Record)}.Size()
}

func (s replayStep) name() string {
	if s.isLetter() {
		return "dead letter " + s.Place().String()
	}
	return "record " + s.Place().String()
}

// run replays the pending dead letters, one partition after another.
func (r *replay) run(ctx context.Context) error {
	for i := range r.state.letters.Partitions {
		partition := int32(i)
		err := r.state.letters.Read(ctx, partition, r.state.next(partition), func(records []*kgo.Record, next int64) error {
			steps, stop := r.plan(ctx, records)
			if stop != nil {
				next = records[len(steps)].Offset // the position stays at the first record without a step
			}
			if err := r.commitSteps(ctx, partition, steps, next); err != nil {
				return err
			}
			return stop
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// plan returns a step for each record, up to the first one at which the replay has to stop.
func (r *replay) plan(ctx context.Context, records []*kgo.Record) (steps []replayStep, stop error) {
	r.chunk++
	replayed := r.result.Replayed
	for _, record := range records {
		step := replayStep{Letter: dlq.Parse(record)}
		if r.opts.limit > 0 && replayed == r.opts.limit {
			return steps, errReplayLimit
		}
		isListed := r.opts.skip[step.Place()]
		err := errListedInSkip
		if !isListed {
			err = r.prepare(ctx, &step)
		}
		isNeedless := errors.As(err, new(dlq.OutdatedError)) || errors.As(err, new(dlq.RepeatError))
		isSkippedAsUnroutable := r.opts.skipUnroutable && errors.As(err, new(unroutableError))
		switch {
		case err == nil:
			replayed++
		case isListed, isNeedless, isSkippedAsUnroutable:
			step.skipReason = err
		default:
			return steps, r.explainStop(step, err)
		}
		steps = append(steps, step)
	}
	return steps, nil
}

// prepare makes a step ready to be sent, or returns the reason why it is not sent.
func (r *replay) prepare(ctx context.Context, step *replayStep) (err error) {
	step.to, err = r.route(ctx, step.Letter)
	if err != nil {
		return err
	}
	step.Letter, err = r.verifyOrigin(ctx, step.Letter)
	if err != nil {
		return err
	}
	owner := r.groups.OwnerOf(step.Letter)
	if owner == "" {
		// The letter's group is unknown. A second letter for the same record may be another group's, so it is no repeat.
		return nil
	}
	return r.sent.Add(step.Letter, cmp.Or(step.to.Group, owner))
}

// explainStop adds what the operator can do to the reason why a step is not replayed.
func (r *replay) explainStop(step replayStep, err error) error {
	text := fmt.Sprintf("cannot replay %s of topic %q: %s", step.name(), step.Topic, txnErrorText(err))
	const orSkip = "%s; fix that and run the command again, or add --skip %s"
	switch {
	case errors.As(err, new(replayChoiceError)):
		return errors.New(text)
	case errors.Is(err, dlq.ErrHeld):
		return &remedyError{fmt.Errorf("%s; run the command again once it has ended, or find its writer with", text), r.a.suggestHanging("", step.to.Topic)}
	case errors.Is(err, errLacksRecord):
		return fmt.Errorf("%s; read the record at %s/%d/%d and add --skip %s, or --skip-unroutable for all such letters; for later ones, set %s=true on the group",
			text, step.SourceTopic, step.SourcePartition, step.SourceOffset, step.Place(), dlqCopySetting)
	case errors.As(err, new(unroutableError)):
		return fmt.Errorf(orSkip+", or --skip-unroutable for all without a source", text, step.Place())
	case errors.As(err, new(recordRejectedError)), isRecordRejection(err):
		return fmt.Errorf(orSkip, text, step.Place())
	}
	return explainReplayFailure(err)
}

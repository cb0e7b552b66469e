package once

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/internal/wait"
)

// waitTimeout bounds the wait for something that must happen.
const waitTimeout = 90 * time.Second

// followOutput reads the committed output until ctx is done, only to track progress.
func (r *run) followOutput(ctx context.Context) {
	for wait.Sleep(ctx, 100*time.Millisecond) {
		fetches := r.cl.PollFetches(ctx)
		r.mu.Lock()
		fetches.EachRecord(func(rec *kgo.Record) { r.output.add(rec.Topic, string(rec.Value)) })
		r.mu.Unlock()
	}
}

func (r *run) isInOutput(value string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	n, ok := r.output.number(value)
	return ok && r.output.times[n] > 0
}

func (r *run) inputsInOutput() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.output.distinct
}

// countTrims counts how often the start of the claim log moves, until ctx is done. Two trims in quick
// succession count as one.
func (r *run) countTrims(ctx context.Context) {
	var start int64
	for wait.Sleep(ctx, 250*time.Millisecond) {
		if now, err := sumOffsets(ctx, kadm.NewClient(r.cl).ListStartOffsets, claimTopic); err == nil && now > start {
			start = now
			r.add(trims, 1)
		}
	}
}

// sumOffsets adds up the offsets that list returns for the partitions of topics.
func sumOffsets(ctx context.Context, list func(context.Context, ...string) (kadm.ListedOffsets, error), topics ...string) (sum int64, err error) {
	listed, err := list(ctx, topics...)
	if err != nil {
		return 0, err
	}
	listed.Each(func(o kadm.ListedOffset) { sum += o.Offset })
	return sum, listed.Error()
}

// awaitGroup waits until the group has nothing left to deliver, and the output is complete, for as long as the output
// grows. Neither is enough: a record that is not acknowledged may still become a duplicate, and a dropped one has no lag.
func (r *run) awaitGroup(ctx context.Context) error {
	for {
		before := r.inputsInOutput()
		var err error
		if await(ctx, waitTimeout, func() bool { err = cmp.Or(r.groupFinished(ctx), r.outputComplete()); return err == nil }) {
			return nil
		}
		if r.inputsInOutput() == before {
			return fmt.Errorf("the workers are stuck with %d of %d inputs in the output: %w", before, r.cfg.Records, err)
		}
	}
}

// outputComplete returns an error while the output lacks an input that the workers must deliver.
func (r *run) outputComplete() error {
	if r.inputsInOutput() < r.cfg.Records && !r.cfg.NoClaimLog {
		return errors.New("the group has no lag")
	}
	return nil
}

// groupFinished returns an error unless the group has no lag in any partition.
func (r *run) groupFinished(ctx context.Context) error {
	if r.cfg.Loop.isConsumerGroup() {
		return r.consumerGroupFinished(ctx)
	}
	req := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
	req.Groups = []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: group}}
	resp, err := req.RequestWith(ctx, r.cl)
	if err != nil {
		return err
	}
	finished := 0
	for _, g := range resp.Groups {
		for _, t := range g.Topics {
			for _, p := range t.Partitions {
				if p.ErrorCode == 0 && p.StartOffset >= 0 && p.Lag == 0 {
					finished++
				}
			}
		}
	}
	if finished < partitions {
		return fmt.Errorf("the group's offsets are %+v", resp.Groups)
	}
	return nil
}

func (r *run) consumerGroupFinished(ctx context.Context) error {
	offsets, err := kadm.NewClient(r.cl).FetchOffsets(ctx, group)
	if err != nil {
		return err
	}
	lag := int64(r.cfg.Records)
	offsets.Each(func(o kadm.OffsetResponse) { lag -= o.At })
	if lag != 0 {
		return fmt.Errorf("the group's offsets are %+v", offsets)
	}
	return nil
}

// countOutput counts the committed output from the beginning with each reader.
func (r *run) countOutput(ctx context.Context) error {
	adm := kadm.NewClient(r.cl)
	if !await(ctx, waitTimeout, func() bool {
		stable, err1 := sumOffsets(ctx, adm.ListCommittedOffsets, r.cfg.outputTopics()...)
		end, err2 := sumOffsets(ctx, adm.ListEndOffsets, r.cfg.outputTopics()...)
		return err1 == nil && err2 == nil && stable == end
	}) {
		return errors.New("a transaction stays open, and hides the end of the output")
	}
	exhausted, err := r.exhaustedInputs(ctx)
	if err != nil {
		return err
	}
	err = r.countBy("kgo", exhausted, func(topic string) (values []string, err error) {
		recs, err := readback.Committed(ctx, r.c.Opts(), topic)
		if r.cfg.Restarts > 0 {
			r.countDrops(recs)
		}
		for _, rec := range recs {
			values = append(values, string(rec.Value))
		}
		if r.cfg.HandOff {
			r.report.WrongVerdicts = r.handOffs.wrongVerdicts(recs)
		}
		return values, err
	})
	if err != nil || !r.cfg.Java {
		return err
	}
	return r.countBy("Java's console consumer", exhausted, func(topic string) ([]string, error) { return kafkatest.ConsoleConsume(ctx, r.c, topic) })
}

func (r *run) countBy(reader string, exhausted map[string]bool, read func(topic string) ([]string, error)) error {
	t := newTally(r.cfg)
	t.exhausted = exhausted
	for _, topic := range r.cfg.outputTopics() {
		values, err := read(topic)
		if err != nil {
			return err
		}
		for _, value := range values {
			t.add(topic, value)
		}
	}
	r.report.Counts = append(r.report.Counts, t.count(reader))
	return nil
}

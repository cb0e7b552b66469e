package once

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
)

// patience is how long the run waits for something that must happen.
const patience = 90 * time.Second

// tally counts how often each input is in the output.
type tally struct {
	times    []int
	distinct int
	foreign  int
}

func newTally(records int) *tally { return &tally{times: make([]int, records)} }

// number returns the input that has a value, if there is one.
func (t *tally) number(value string) (int, bool) {
	n, err := strconv.Atoi(value)
	return n, err == nil && n >= 0 && n < len(t.times)
}

func (t *tally) add(value string) {
	n, ok := t.number(value)
	if !ok {
		t.foreign++
		return
	}
	if t.times[n]++; t.times[n] == 1 {
		t.distinct++
	}
}

func (t *tally) count(reader string) Count {
	c := Count{Reader: reader, Foreign: t.foreign}
	for n, times := range t.times {
		switch times {
		case 1:
			c.Once++
			continue
		case 0:
			c.Missing++
		default:
			c.Duplicated++
		}
		if len(c.Examples) < 5 {
			c.Examples = append(c.Examples, fmt.Sprintf("input %d %d times", n, times))
		}
	}
	return c
}

// followOutput reads the committed output until ctx ends. It only tells how far the workers are.
func (r *run) followOutput(ctx context.Context) {
	for pause(ctx, 100*time.Millisecond) {
		fetches := r.cl.PollFetches(ctx)
		r.mu.Lock()
		fetches.EachRecord(func(rec *kgo.Record) { r.output.add(string(rec.Value)) })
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

// countTrims counts how often the start of the claim log moves, until ctx ends. Two trims in quick
// succession count as one.
func (r *run) countTrims(ctx context.Context) {
	var start int64
	for pause(ctx, 250*time.Millisecond) {
		if now, err := sumOffsets(ctx, kadm.NewClient(r.cl).ListStartOffsets, claimTopic); err == nil && now > start {
			start = now
			r.add(trims, 1)
		}
	}
}

// sumOffsets adds up the offsets that list returns for the partitions of a topic.
func sumOffsets(ctx context.Context, list func(context.Context, ...string) (kadm.ListedOffsets, error), topic string) (sum int64, err error) {
	listed, err := list(ctx, topic)
	if err != nil {
		return 0, err
	}
	listed.Each(func(o kadm.ListedOffset) { sum += o.Offset })
	return sum, listed.Error()
}

// awaitGroup waits until the group has nothing left to deliver, for as long as the output grows.
// A complete output would not do: a record that is not acknowledged may still become a duplicate.
func (r *run) awaitGroup(ctx context.Context) error {
	for {
		before := r.inputsInOutput()
		var err error
		if await(ctx, patience, func() bool { err = r.groupFinished(ctx); return err == nil }) {
			return nil
		}
		if r.inputsInOutput() == before {
			return fmt.Errorf("the workers have got stuck with %d of %d inputs in the output: %w", before, r.cfg.Records, err)
		}
	}
}

// groupFinished returns an error unless the group has no lag in any partition.
func (r *run) groupFinished(ctx context.Context) error {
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

// countOutput has each reader count the committed output from its beginning.
func (r *run) countOutput(ctx context.Context) error {
	adm := kadm.NewClient(r.cl)
	if !await(ctx, patience, func() bool {
		stable, err1 := sumOffsets(ctx, adm.ListCommittedOffsets, outputTopic)
		end, err2 := sumOffsets(ctx, adm.ListEndOffsets, outputTopic)
		return err1 == nil && err2 == nil && stable == end
	}) {
		return errors.New("a transaction stays open, and hides the end of the output")
	}
	recs, err := readback.Committed(ctx, r.c.Opts(), outputTopic)
	if err != nil {
		return err
	}
	byKgo := newTally(r.cfg.Records)
	for _, rec := range recs {
		byKgo.add(string(rec.Value))
	}
	r.report.Counts = append(r.report.Counts, byKgo.count("kgo"))
	if !r.cfg.Java {
		return nil
	}
	lines, err := kafkatest.ConsoleConsume(ctx, r.c, outputTopic)
	if err != nil {
		return err
	}
	byJava := newTally(r.cfg.Records)
	for _, line := range lines {
		byJava.add(line)
	}
	r.report.Counts = append(r.report.Counts, byJava.count("Java's console consumer"))
	return nil
}

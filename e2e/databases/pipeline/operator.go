package pipeline

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Rewind is a change of the group's offset that inbox.ErrDatabaseBehind has asked for.
type Rewind struct {
	Partition int32
	From, To  int64
	// LostEffects is how many records below From had no mark.
	LostEffects int
}

// alerts collects the messages of inbox.ErrDatabaseBehind. It is safe for concurrent use.
type alerts struct {
	mu          sync.Mutex
	areExpected bool
	messages    []string
}

func (a *alerts) expect(areExpected bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.areExpected = areExpected
}

func (a *alerts) add(message string) (isExpected bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.messages = append(a.messages, message)
	return a.areExpected
}

func (a *alerts) take() (messages []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	messages, a.messages = a.messages, nil
	return messages
}

var remedy = regexp.MustCompile(`partition (\d+) of topic "[^"]+" to offset (\d+)`)

// namedOffsets returns the lowest offset that the messages name for each partition.
func namedOffsets(messages []string) map[int32]int64 {
	offsets := make(map[int32]int64)
	for _, message := range messages {
		for _, match := range remedy.FindAllStringSubmatch(message, -1) {
			p, _ := strconv.ParseInt(match[1], 10, 32) // both are digits
			to, _ := strconv.ParseInt(match[2], 10, 64)
			if earlier, ok := offsets[int32(p)]; !ok || to < earlier {
				offsets[int32(p)] = to
			}
		}
	}
	return offsets
}

// repair acts as an operator who knows only the members' errors, until the orders that were published by then
// have all taken effect. A loss that no member reports is never repaired, and fails the run.
func (r *run) repair(ctx context.Context) error {
	for {
		published := r.reader.recordsOf(r.names.orders())
		var messages []string
		var missing []*kgo.Record
		if err := r.feedUntil(ctx, func() bool {
			var err error
			missing, err = r.db.unmarked(ctx, published)
			messages = r.alerts.take()
			return len(messages) > 0 || err == nil && len(missing) == 0
		}); err != nil {
			return fmt.Errorf("the effects of %d orders are missing, and no member reports it: %w", len(missing), err)
		}
		if len(messages) == 0 {
			return nil
		}
		members := r.workersOf(member)
		if err := shutDown(ctx, members); err != nil {
			return err
		}
		if err := r.rewind(ctx, append(messages, r.alerts.take()...)); err != nil {
			return fmt.Errorf("rewinding the group: %w", err)
		}
		for _, p := range members {
			if err := r.startWorker(p.slot); err != nil {
				return err
			}
		}
	}
}

func (r *run) rewind(ctx context.Context, messages []string) error {
	named := namedOffsets(messages)
	if len(named) == 0 {
		return fmt.Errorf("no offset is named in %q", messages)
	}
	missing, err := r.db.unmarked(ctx, r.reader.recordsOf(r.names.orders()))
	if err != nil {
		return err
	}
	var offsets kadm.Offsets
	for p, from := range r.groupOffsets(ctx) {
		to, isNamed := named[int32(p)]
		if !isNamed {
			continue
		}
		rewind := Rewind{Partition: int32(p), From: from, To: to}
		for _, record := range missing {
			if record.Partition != rewind.Partition {
				continue
			}
			if record.Offset < to {
				return fmt.Errorf("partition %d is to be rewound to offset %d, but the effect of offset %d is lost too", p, to, record.Offset)
			}
			if record.Offset < from {
				rewind.LostEffects++
			}
		}
		offsets.AddOffset(r.names.orders(), rewind.Partition, to, -1)
		r.update(func(rep *Report) { rep.Failover.Rewinds = append(rep.Failover.Rewinds, rewind) })
	}
	r.count(rewinds, 1)
	// The commit fails until the sessions of killed members have expired.
	waitErr := await(ctx, 200*time.Millisecond, func() bool {
		err = r.admin.CommitAllOffsets(ctx, r.names.group(), offsets)
		return err == nil
	})
	return errors.Join(waitErr, err)
}

package once

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/readback"
)

// restartInOutage kills all workers Config.Restarts times during one outage, each time after all of them have failed
// at a record. Every kill costs their records a delivery, so Kafka drops some. If it returns nil, all workers are running.
func (r *run) restartInOutage(ctx context.Context) error {
	r.awaitRecovery(ctx) // so that the log has claims
	r.cfg.Log("an outage with restarts begins")
	r.setOutage(inOutage)
	for i := range r.cfg.Restarts {
		if !await(ctx, waitTimeout, r.haveAllFailed) {
			return fmt.Errorf("a worker has received no record after %d restarts", i)
		}
		r.cfg.Log("all workers are killed")
		r.killWorkers()
		passed, err := readback.PassedBy(ctx, r.cl, group, inputTopic)
		if err != nil {
			return err
		}
		r.passedInOutage = passed
		for n := range r.workers {
			if err := r.startWorker(n); err != nil {
				return err
			}
		}
		r.add(restarts, 1)
	}
	r.setOutage(nowhere)
	r.cfg.Log("the outage ends")
	return nil
}

// setOutage takes inOutage or nowhere. It applies to the running workers and to their successors.
func (r *run) setOutage(at point) {
	r.startsAt = at
	for _, p := range r.workers {
		p.haltAt(at)
	}
}

func (r *run) haveAllFailed() bool {
	return !slices.ContainsFunc(r.workers, func(p *process) bool { return !p.hasMetOutage.Load() })
}

// countDrops counts the inputs among recs that Kafka had dropped by the end of restartInOutage.
func (r *run) countDrops(recs []*kgo.Record) {
	for _, rec := range recs {
		n, _ := r.output.number(string(rec.Value))
		partition, offset := int32(n%partitions), int64(n/partitions)
		isDroppedLetter := strings.Contains(causeOf(rec), droppedCause) && r.passedInOutage.Includes(partition, offset)
		if isDroppedLetter || r.passedInOutage.ShowsDrop(partition, offset, rec) { // a letter has its input's timestamp
			r.add(dropped, 1)
		}
	}
}

// A share group's loop may dead-letter a good input only for one of these causes.
const (
	droppedCause      = "the share group dropped the record"
	lastDeliveryCause = "not taken in 5 deliveries"
)

// causeOf returns why a record is a dead letter, or "".
func causeOf(rec *kgo.Record) string {
	for _, h := range rec.Headers {
		if h.Key == "__connect.errors.exception.message" {
			return string(h.Value)
		}
	}
	return ""
}

// exhaustedInputs returns the values of the dead letters that a share group's delivery limit has caused.
func (r *run) exhaustedInputs(ctx context.Context) (map[string]bool, error) {
	if r.cfg.Loop != Share {
		return nil, nil
	}
	letters, err := readback.Committed(ctx, r.c.Opts(), deadTopic)
	exhausted := make(map[string]bool)
	for _, letter := range letters {
		cause := causeOf(letter)
		exhausted[string(letter.Value)] = strings.Contains(cause, droppedCause) || strings.Contains(cause, lastDeliveryCause)
	}
	return exhausted, err
}

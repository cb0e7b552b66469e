package sharesink

import (
	"fmt"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/shareconsumer"
)

// searchesForPoison reports whether RetryFor applies.
//
// In Connect, errors.tolerance=all covers only records that fail one by one, and an error of put fails the
// task, which loses nothing. Suppose that a worker rejected each failed batch instead. A database that
// refuses connections fails a batch in a millisecond, so an outage of seconds would discard the whole
// backlog. The worker therefore searches a failed batch as a loop does, and rejects a record only on the
// evidence that internal/loop/scheduler/evidence.go describes.
//
// It does not keep records near the delivery limit, as RetryFatal does. That stops the fetches, and without
// other records nothing would show that one is a poison record.
func (c Config) searchesForPoison() bool {
	return c.RetryFor > 0 && c.OnFatal == RejectAndContinue && c.DeadLetterTopic == ""
}

// configureSearch makes the scheduler search for poison records. A Put that returns nil proves nothing yet,
// because Flush or the output may still fail.
func (r *runner) configureSearch(cfg *scheduler.Config[*shareconsumer.Record]) {
	cfg.Retry = scheduler.Search
	cfg.RetryFor = r.cfg.RetryFor
	cfg.SucceedsAtCommit = true
	cfg.CannotUndoCalls = true
	cfg.DeadLetters = true // without a topic, the record is only rejected
	cfg.Describe = describe
}

func (r *runner) warnOfFullWindow(w scheduler.WindowIsFull) {
	r.w.log.Log(r.warnings.Level("window"), "sink cannot tell bad records from an outage, because the broker's window has no good record left to compare them with; "+
		"if the destination is up, make Put name the bad records in RecordErrors, or raise share.partition.max.record.locks",
		"worker", r.cfg.Name, "task", r.id, "topic", w.Partition.Topic, "partition", w.Partition.Index, "offset", w.Offset)
}

// describe adds a record's position to its error.
func describe(rec *shareconsumer.Record, err error) error {
	read := asRead([]*shareconsumer.Record{rec})[0]
	if read.Record == nil { // the task has cleared a probe that no consumer has fetched
		return err
	}
	return fmt.Errorf("at offset %d of partition %d of topic %q: %w", read.Offset, read.Partition, read.Topic, err)
}

// failedProbe is the result of a probe that the task has not accepted. It rejects nothing, even if the task
// names the record, because the member may not hold that record's lock.
func failedProbe(op string, err error) result {
	return result{Undo: true, Mark: scheduler.Mark{Verdict: scheduler.Retry, Err: err}, Failure: &scheduler.Failure{Op: op, Err: err}}
}

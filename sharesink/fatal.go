package sharesink

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/shareconsumer"
)

// keepsFailedBatches reports whether the worker retries a failed batch for as long as it fails.
//
// KIP-1302 rejects the batch instead. A database that refuses connections fails a batch in a millisecond, so an
// outage of seconds would discard the whole backlog. A Connect task stops, and reads the same offsets after its
// restart. A worker cannot do that either. If it released the batch and stopped, its supervisor would restart it, and
// each restart would use one of the batch's five deliveries. Only a running worker can keep a delivery from ending.
func (c Config) keepsFailedBatches() bool { return c.DeadLetterTopic == "" && !c.searchesForPoison() }

// retryRejected turns the rejections of a verdict into retries, unless they have a dead-letter topic to go to, or the
// task has named them and the user lets the worker discard such records.
func (r *runner) retryRejected(op string, v verdict) verdict {
	hasDeadLetters := r.cfg.DeadLetterTopic != ""
	mayDiscard := !v.isFatal && r.cfg.OnFatal == RejectAndContinue
	if len(v.reject) == 0 || hasDeadLetters || mayDiscard {
		return v
	}
	recs := member.RecordsOf(v.reject)
	r.logFatalRetry(op, recs, v.errOf(recs))
	v.retry = append(v.retry, recs...)
	v.reject = nil
	v.wasFatal = v.isFatal
	v.isFatal = false
	return v
}

// logFatalRetry logs a fatal error at most once a minute. Unlike a retriable one, it may need an operator.
// recs is empty if it is unknown which records have caused it.
func (r *runner) logFatalRetry(op string, recs []*shareconsumer.Record, err error) {
	isDue := r.warnings.IsDue("fatal")
	if !isDue {
		return
	}
	keyvals := []any{"worker", r.cfg.Name, "task", r.id, "op", op, "err", err}
	if len(recs) > 0 {
		first := slices.MinFunc(r.source.AsRead(recs), member.CompareRecords)
		keyvals = append(keyvals, "records", len(recs), "topic", first.Topic, "partition", first.Partition, "offset", first.Offset)
	}
	if stack := stackOf(err); stack != nil {
		keyvals = append(keyvals, "stack", string(stack))
	}
	advice := "fix the cause or set a dead-letter topic"
	if r.cfg.searchesForPoison() {
		advice = "it discards those that keep failing while others succeed"
	}
	r.w.log.Log(kgo.LogLevelError, "sink is retrying records after a fatal error; "+advice+"; each restart counts toward their delivery limit", keyvals...)
}

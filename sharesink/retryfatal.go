package sharesink

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/shareconsumer"
)

// retriesFatal reports whether RetryFatal applies.
//
// Under errors.tolerance=none, a Connect task stops and reads the same offsets after its restart. A worker
// cannot do that. If it released the batch and stopped, its supervisor would restart it, and the group
// would drop the batch after five deliveries. Only a running worker can keep a delivery from ending.
func (c Config) retriesFatal() bool {
	return c.RetryFatal && c.OnFatal == StopWorker && c.DeadLetterTopic == ""
}

// retryRejected turns the rejections of a verdict into retries if RetryFatal or RetryFor applies to them.
func (r *runner) retryRejected(op string, v verdict) verdict {
	isKept := r.cfg.retriesFatal() && len(v.reject) > 0
	isSearched := r.cfg.searchesForPoison() && v.isFatal // records that RecordErrors names need no search
	if !isKept && !isSearched {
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
	if r.cfg.searchesForPoison() && !r.cfg.searchesForever() {
		advice = "it discards those that keep failing while others succeed"
	}
	r.w.log.Log(kgo.LogLevelError, "sink is retrying records after a fatal error; "+advice+"; each restart counts toward their delivery limit", keyvals...)
}

package writer

import (
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// blockedPromiseAge is how long a promise may run before it is logged. Warnings.IsDue sets the time between
// further lines.
const blockedPromiseAge = time.Minute

// promiseWatch is what logBlockedPromise remembers between its calls. Writer.mu guards it.
type promiseWatch struct {
	promise uint64    // the value of Writer.promisesBegun
	since   time.Time // when that value was first seen
}

// logBlockedPromise warns of a promise that does not return. Every later promise, Commit, Abort and Flush waits
// for it, and would otherwise hang in silence. checkDeadlines calls it for as long as promises run.
func (w *Writer) logBlockedPromise(now time.Time) {
	watch := &w.promiseWatch
	if !w.runningPromises {
		*watch = promiseWatch{}
		return
	}
	w.watchDeadlines()
	if watch.since.IsZero() || !w.stillRuns(watch.promise) {
		*watch = promiseWatch{promise: w.promisesBegun.Load(), since: now}
		return
	}
	age := now.Sub(watch.since)
	if age >= blockedPromiseAge && w.cluster.Warnings().IsDue(blockedPromise) {
		w.log.Log(kgo.LogLevelWarn, blockedPromise, "transactional_id", w.transactionalID, "for", age.Round(time.Second))
	}
}

const blockedPromise = "a promise has not returned, and its transaction cannot end; " +
	"promises and record hooks must not block, or call Commit, Abort, Flush, Close or ProduceSync"

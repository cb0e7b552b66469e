package shareconsumer

import (
	"errors"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/deadletter"
	"github.com/ktxn/ktxn/internal/replaytag"
)

var errNoCause = errors.New("the application has rejected the record")

// DeadLetter returns the record's dead letter for a topic: a copy of the record as it was fetched, with headers that name
// its origin, its group and the cause. Produce the copy in place of the record's output, and accept the record in the same
// transaction. The command "ktxn dlq replay" can then send it back, like a loop's dead letter.
//
// The dead letter has the current time as its timestamp, so that the topic's retention counts from the failure. A replay
// restores the original timestamp. cause may be nil.
//
// A record that did not come from a consumer has no group, so every group that reads its topic would process its replay.
func (r *Record) DeadLetter(topic string, cause error) *kgo.Record {
	if cause == nil {
		cause = errNoCause
	}
	letters := deadletter.Builder{Topic: topic, StackOf: func(error) []byte { return nil }}
	read := r
	if pr := r.fetchedBy(); pr != nil {
		letters.Group = pr.group
		letters.Name = pr.group
		read = pr.asRead([]*Record{r})[0]
	}
	letter := letters.LetterOf(read.Record, cause)
	letter.Context = read.Context // has the record's trace
	return letter
}

// passesOver reports whether Poll withholds a record because it was replayed for another group, and logs the first such
// record. A loop or sink passes over them itself, because it counts them. mu is held.
func (pr *protocol) passesOver(r *kgo.Record) bool {
	if pr.cfg.isSource || !replaytag.IsForOther(r, pr.group) {
		return false
	}
	pr.passedOver.Log(pr.log, pr.group, r)
	return true
}

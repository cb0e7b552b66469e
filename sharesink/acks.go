package sharesink

import (
	"maps"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/shareconsumer"
)

// onAcks reports the results of acknowledgements outside of transactions. A failed one
// does not fail the task: the broker delivers the record again, unless only its response
// was lost. The consumer may call onAcks from any goroutine.
func (r *runner) onAcks(results shareconsumer.AckResults) {
	var c Commit
	failed := 0
	for _, res := range results {
		n := int(res.Last - res.First + 1)
		deadLetters := 0
		if r.atLeastOnce != nil {
			deadLetters = r.atLeastOnce.deadLettered.remove(res.Range)
		}
		switch {
		case res.Err != nil:
			failed += n
		case res.Status == kgo.AckAccept:
			c.Accepted += n - deadLetters
			c.Rejected += deadLetters
		case res.Status == kgo.AckReject:
			c.Rejected += n
		}
	}
	if failed > 0 {
		r.Failed(scheduler.Failure{Op: "acknowledge", Records: failed, Err: results.FirstErr()})
	}
	if r.atLeastOnce != nil {
		c.Age = r.atLeastOnce.age()
		r.reportCommit(c)
	}
}

// deadLetterSet remembers which of the records that are being accepted have a dead
// letter, so that onAcks does not count them as taken.
type deadLetterSet struct {
	mu sync.Mutex
	at map[position]bool // has the positions at which the records were read
}

func (s *deadLetterSet) add(recs []*shareconsumer.Record) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.at == nil {
		s.at = make(map[position]bool)
	}
	for _, rec := range asRead(recs) {
		s.at[positionOf(rec)] = true
	}
}

// remove forgets the records in a range, and returns how many there were.
func (s *deadLetterSet) remove(in shareconsumer.Range) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := len(s.at)
	maps.DeleteFunc(s.at, func(p position, _ bool) bool {
		isSamePartition := p.topic == in.TopicID && p.partition == in.Partition
		return isSamePartition && in.First <= p.offset && p.offset <= in.Last
	})
	return before - len(s.at)
}

package once

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
)

// The committer aborts one hand-off in abortEvery. It begins early, so that a short run has an abort.
const (
	abortEvery = 20
	firstAbort = 5
)

// handOff is a prepared transaction on its way from a worker to the committer.
type handOff struct {
	ID      string // also in a header of each record of the transaction
	Txn     string // the text of a txnsession.PreparedTxn
	Records int
	// Abort is the decision. The run makes it, so that a restarted committer repeats it.
	Abort bool
}

// handOffEnd is what the library has told the committer, or a worker's Complete, about a hand-off.
type handOffEnd struct {
	ID        string
	IsKnown   bool
	Committed bool
}

// handOffStore stands in for the database between the workers and the committer. It keeps each
// hand-off until a committer has reported its end, and is safe for concurrent use.
type handOffStore struct {
	mu        sync.Mutex
	committer *process
	received  int
	pending   map[string]pendingHandOff
	ends      []handOffEnd
}

type pendingHandOff struct {
	handOff
	worker *process // which has prepared it
}

// add decides a hand-off and passes it to the committer.
func (s *handOffStore) add(h handOff, worker *process) {
	s.mu.Lock()
	s.received++
	h.Abort = s.received%abortEvery == firstAbort
	s.pending[h.ID] = pendingHandOff{h, worker}
	committer := s.committer
	s.mu.Unlock()
	committer.send(h)
}

// setCommitter passes the pending hand-offs to a new committer, which also gets all later ones.
func (s *handOffStore) setCommitter(p *process) {
	s.mu.Lock()
	s.committer = p
	pending := slices.Collect(maps.Values(s.pending))
	s.mu.Unlock()
	for _, h := range pending {
		p.send(h.handOff)
	}
}

// end records the end of a hand-off, and wakes the worker if it still waits for the committer. It
// returns the hand-off unless its end was reported before.
func (s *handOffStore) end(e handOffEnd) (h pendingHandOff, wasPending bool) {
	s.mu.Lock()
	s.ends = append(s.ends, e)
	h, wasPending = s.pending[e.ID]
	delete(s.pending, e.ID)
	s.mu.Unlock()
	if wasPending && h.worker.role == waitsAndCompletes {
		h.worker.send(h.handOff)
	}
	return h, wasPending
}

// wrongVerdicts lists the hand-offs whose reported end contradicts the committed output.
func (s *handOffStore) wrongVerdicts(output []*kgo.Record) (wrong []string) {
	isVisible := make(map[string]bool)
	for _, r := range output {
		for _, header := range r.Headers {
			if header.Key == handOffHeader {
				isVisible[string(header.Value)] = true
			}
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.ends {
		if e.IsKnown && e.Committed != isVisible[e.ID] {
			wrong = append(wrong, fmt.Sprintf("%s (reported as committed: %t)", e.ID, e.Committed))
		}
	}
	return wrong
}

// send writes h to the process's stdin. It blocks if the process is frozen and its pipe is full.
func (p *process) send(h handOff) {
	line, _ := json.Marshal(h) // no field can fail
	p.Tell(string(line))
}

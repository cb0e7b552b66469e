package outbox

import (
	"cmp"
	"encoding/json"
	"fmt"
	"time"
)

// Status is the state of a relay, for dashboards and alerts. While the database is down, Active is false and Backlog is
// out of date. Status encodes as JSON, with the backlog's OldestAge in nanoseconds.
type Status struct {
	// Active is true while this relay holds the lease. The others stand by.
	Active bool `json:"active"`
	// Err is why some rows are not being sent, or nil if the relay is healthy, idle or standing by. A
	// problem shows within 15 s, but the relay notices a problem with Kafka only when it has rows to
	// send. If rows are set aside and nothing else is wrong, Err wraps [ErrFailedRows]. If rows wait for
	// topics that cannot be written to, Err names all those topics. After Run has returned, Err is Run's
	// error.
	Err error `json:"err"`
	// LastCommit is when this relay last committed rows to Kafka, or zero if it has not.
	LastCommit time.Time `json:"last_commit,omitzero"`
	// Backlog is the latest count of the outbox's rows. It is nil before the first count, and after
	// another relay has taken over. The relay counts every 5 s, or less often if counting takes over a
	// quarter of a second.
	Backlog *Backlog `json:"backlog,omitempty"`
}

// MarshalJSON encodes Err as its text, or as null.
func (s Status) MarshalJSON() ([]byte, error) {
	type fields Status // without this method
	var text *string
	if s.Err != nil {
		text = new(s.Err.Error())
	}
	return json.Marshal(struct {
		fields
		Err *string `json:"err"`
	}{fields(s), text})
}

// health is what Status is made of.
type health struct {
	isActive   bool
	err        error // the last failure, until something succeeds
	skipped    error // why the skipped topics cannot be written, or nil
	lastCommit time.Time
	backlog    *Backlog  // the last count, or nil; it is replaced, and never modified
	setAsideAt time.Time // when a row was last set aside; zero once backlog is from a later count
}

// update calls change with r.mu held.
func (r *Relay) update(change func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change()
}

// Status returns the current state. It never blocks and sends no request.
func (r *Relay) Status() Status {
	r.mu.Lock()
	h := r.health
	r.mu.Unlock()
	st := Status{Active: h.isActive, Err: cmp.Or(h.err, h.skipped), LastCommit: h.lastCommit}
	if h.backlog != nil {
		st.Backlog = new(*h.backlog)
	}
	if st.Err == nil && h.hasFailedRows() {
		st.Err = r.fail(opSetAside, fmt.Errorf("%w, and later ones with their keys wait: list them with Box.Failed, then call PutBack or Discard", ErrFailedRows))
	}
	return st
}

func (h *health) hasFailedRows() bool {
	isInLastCount := h.backlog != nil && h.backlog.Failed > 0
	return isInLastCount || !h.setAsideAt.IsZero()
}

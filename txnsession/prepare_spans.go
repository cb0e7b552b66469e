package txnsession

import (
	"errors"
	"strings"

	"github.com/ktxn/ktxn/internal/txn/spans"
)

// This file has a session's side of producer.Redo. Package spans explains the rest.

// locator is a participant that knows where its records lie. The session's writer is one.
type locator interface {
	// Spans returns a span for each partition with an acknowledged record. It is called after Flush.
	Spans() []spans.Span
}

// locateRecords returns the text of the spans of t, which is flushed. It is empty if a copy of those records would not be
// the whole transaction. s.mu is not held, since the writer's lock precedes it.
func (t *transaction) locateRecords() string {
	var all []spans.Span
	for _, l := range t.locators() {
		all = append(all, l.Spans()...)
	}
	for _, s := range all {
		if !s.IsKnown() {
			return ""
		}
	}
	return spans.Format(all)
}

// locators returns the participants that write t's partitions, or nil unless they know all of its work.
func (t *transaction) locators() (all []locator) {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	hasInput := len(t.groups) > 0 || t.staged // an abort has it delivered again, so a copy would repeat the output
	if hasInput || t.hasOutsideWork {
		return nil
	}
	for _, o := range t.owners {
		if _, knowsRecords := o.by.p.(locator); !knowsRecords {
			return nil
		}
	}
	for _, p := range t.participants {
		if l, ok := p.p.(locator); ok {
			all = append(all, l)
		}
	}
	return all
}

// redoAdvice is the way out of an aborted transaction that has spans.
const redoAdvice = "if it was saved, write its records again with producer.Redo or 'ktxn redo'"

// adviseRedo adds redoAdvice to the error of a Commit that has found the transaction aborted, if Redo accepts that.
func (s *Session) adviseRedo(err error) error {
	s.mu.Lock()
	hasSpans := s.txn != nil && s.txn.stored.Spans != ""
	s.mu.Unlock()
	e, ok := errors.AsType[*Error](err)
	if !ok || !hasSpans {
		return err
	}
	advised := *e // the session may keep e
	advised.Err = &messageError{strings.TrimSuffix(causeText(e.Err), ".") + "; " + redoAdvice, []error{e.Err}}
	return &advised
}

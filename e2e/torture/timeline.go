package torture

import (
	"fmt"
	"slices"
	"sort"
	"strings"
	"time"
)

// moment is an event with its time.
type moment struct {
	at   time.Time
	text string
}

// call is a call with its result, and the number of its transaction.
type call struct {
	moment
	transaction int
}

// timeline lists, in chronological order, the events that may have caused a violation: the
// calls of the transaction and its predecessor, and the node faults during and shortly before
// them. While a worker is running, only that worker may call it.
func (r *run) timeline(l *ledger, transaction int) string {
	first := sort.Search(len(l.calls), func(i int) bool { return l.calls[i].transaction >= transaction-1 })
	last := sort.Search(len(l.calls), func(i int) bool { return l.calls[i].transaction > transaction })
	var events []moment
	for _, c := range l.calls[first:last] {
		of := fmt.Sprint("transaction ", c.transaction)
		if c.transaction < 0 {
			of = "before the first transaction"
		}
		events = append(events, moment{c.at, of + ": " + c.text})
	}
	if len(events) > 0 {
		const before = 30 * time.Second // a request may have waited in a frozen node as long
		from, to := events[0].at.Add(-before), events[len(events)-1].at
		r.mu.Lock()
		for _, m := range r.nodes {
			if m.at.After(from) && m.at.Before(to) {
				events = append(events, m)
			}
		}
		r.mu.Unlock()
	}
	slices.SortStableFunc(events, func(a, b moment) int { return a.at.Compare(b.at) })
	var b strings.Builder
	fmt.Fprintf(&b, "\n  transactional ID %s", l.id)
	for _, m := range events {
		fmt.Fprintf(&b, "\n  %s  %s", m.at.UTC().Format("15:04:05.000"), strings.ReplaceAll(m.text, "\n", " / "))
	}
	return b.String()
}

// violatedf records a violation: a session reported a wrong result.
func (r *run) violatedf(format string, args ...any) {
	v := fmt.Sprintf(format, args...)
	what, _, _ := strings.Cut(v, "\n")
	r.cfg.Log("VIOLATED: %s", what) // the error has the rest
	r.count(func(p *Report) {
		p.Violated++
		const enough = 50
		if len(p.Violations) < enough {
			p.Violations = append(p.Violations, v)
		}
	})
}

package txnloop

import (
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/loop"
)

// plan is what a member with nothing pending does next: process a batch, try a probe, or wait.
type plan[R any] struct {
	batch loop.Batch[R] // no longer kept, unless it is a probe
	probe bool
	alone R         // a suspect that wants a probe, for which no kept record will do
	poll  bool      // it takes new records while it waits
	until time.Time // zero: it waits without end
}

// survey sorts the kept records by what can be done with them.
type survey[R any] struct {
	ready   loop.Batch[R] // the first records that wait for no suspect
	newest  []R           // the last batch of such records
	suspect R             // the one to try next, if any
	waiting []R           // behind a suspect of their partition
}

// aloneAfter is after how many failures of suspects a share group is taken to have no other record
// for the member.
const aloneAfter = 3

func (r *retries[R]) plan() plan[R] {
	var none R
	if len(r.m.Kept) == 0 {
		r.suspects, r.good, r.wantsProbe = nil, none, false
		return plan[R]{poll: true}
	}
	r.forgetGone()
	s, now := r.survey(), time.Now()
	if r.wantsProbe {
		r.wantsProbe = false
		if rec := r.chooseProbe(s.waiting); rec != none {
			return probeOf(rec)
		}
		if !r.ordered && s.suspect != none && len(s.ready.Records) == 0 && r.ofSuspects.failures >= aloneAfter {
			return plan[R]{alone: s.suspect, until: now}
		}
	}
	var suspectAt, readyAt time.Time
	if s.suspect != none {
		suspectAt = latest(now, r.suspects[s.suspect].notBefore, r.ofSuspects.notBefore)
	}
	if len(s.ready.Records) > 0 {
		readyAt = latest(now, r.ofOthers.notBefore)
	}
	if suspectAt.Equal(now) && !r.othersNext {
		r.othersNext = true
		if !r.ordered && r.good == none && len(r.suspects) > 1 && !r.suspects[s.suspect].rejected {
			return probeOf(s.suspect) // after an outage, all records may be suspects: see needsGood
		}
		return r.take(loop.Batch[R]{Records: []R{s.suspect}, Retries: 1})
	}
	r.othersNext = false
	switch {
	case !readyAt.Equal(now):
		// A consumer group's records would pile up in an outage. A share group gives out only so many.
		return plan[R]{until: loop.Sooner(suspectAt, readyAt), poll: readyAt.IsZero() || !r.ordered && s.ready.Retries > 1}
	case r.needsGood(now):
		return probeOf(s.newest[rand.IntN(len(s.newest))])
	}
	return r.take(s.ready)
}

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

func probeOf[R any](rec R) plan[R] {
	return plan[R]{batch: loop.Batch[R]{Records: []R{rec}}, probe: true}
}

// needsGood reports whether the member must find a good record and set it aside. In a share group no
// record waits behind a suspect, and once all others are committed nothing would be left to compare
// it with. After RetryFor another one takes its place.
func (r *retries[R]) needsGood(now time.Time) bool {
	return !r.ordered && r.isSearching() && (r.good == *new(R) || now.Sub(r.goodSince) > max(r.retryFor, maxBackoff))
}

// isSearching reports whether there is a suspect, or a batch was divided to find one.
func (r *retries[R]) isSearching() bool {
	return len(r.suspects) > 0 || r.m.KeptRecords() > 1 && slices.ContainsFunc(r.m.Kept, func(b loop.Batch[R]) bool { return b.Retries > 1 })
}

func (r *retries[R]) take(b loop.Batch[R]) plan[R] {
	taken := make(map[R]bool, len(b.Records))
	for _, rec := range b.Records {
		taken[rec] = true
	}
	r.m.RemoveKept(func(rec R) bool { return taken[rec] })
	return plan[R]{batch: b}
}

// forgetGone forgets the records that are done, or lost to another member.
func (r *retries[R]) forgetGone() {
	kept := make(map[R]bool)
	for _, b := range r.m.Kept {
		for _, rec := range b.Records {
			if rec == r.good || r.suspects[rec] != nil {
				kept[rec] = true
			}
		}
	}
	maps.DeleteFunc(r.suspects, func(rec R, _ *suspect) bool { return !kept[rec] })
	if !kept[r.good] || !r.isSearching() {
		r.good = *new(R)
	}
}

func (r *retries[R]) survey() (s survey[R]) {
	var next *suspect
	blocked := make(map[loop.Partition]bool) // has all partitions with an earlier record
	for _, b := range r.m.Kept {
		var ready []R
		for _, rec := range b.Records {
			suspect, isFirst := r.suspects[rec], true
			if r.ordered {
				p := loop.Partition{Topic: r.record(rec).Topic, Index: r.record(rec).Partition}
				waits, hasEarlier := blocked[p]
				if waits {
					s.waiting = append(s.waiting, rec)
					continue
				}
				blocked[p], isFirst = suspect != nil, !hasEarlier
			}
			switch {
			case suspect == nil && (r.ordered || rec != r.good):
				ready = append(ready, rec)
			case suspect != nil && isFirst && (next == nil || suspect.notBefore.Before(next.notBefore)):
				s.suspect, next = rec, suspect
			}
		}
		if len(ready) == 0 {
			continue
		}
		if s.newest = ready; len(s.ready.Records) == 0 {
			s.ready = loop.Batch[R]{Records: ready[:min(len(ready), r.limit)], Retries: b.Retries}
		}
	}
	return s
}

// chooseProbe returns a record that is likely to succeed, if there is any. It prefers the first of a
// key, which overtakes no record of that key, and is not that of the same customer.
func (r *retries[R]) chooseProbe(waiting []R) R {
	if r.good != *new(R) || len(waiting) == 0 {
		return r.good
	}
	seen := make(map[string]bool)
	for rec := range r.suspects {
		seen[string(r.record(rec).Key)] = true
	}
	var firsts []R
	for _, rec := range waiting {
		if key := string(r.record(rec).Key); !seen[key] {
			seen[key] = true
			firsts = append(firsts, rec)
		}
	}
	if len(firsts) > 0 {
		waiting = firsts
	}
	return waiting[rand.IntN(len(waiting))]
}

package txnsession_test

import (
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/faulttable"
)

// fault is what meets the request of a scenario.
type fault struct {
	name   string
	what   []faultnet.Fault // in this order; the scenario says which requests
	down   bool             // no broker can be reached
	redial bool             // the connections are gone and the next dial is rejected
	end    endWhen          // when the caller has waited long enough
	left   bool             // a try may have arrived and has no response that decides
	late   bool             // copies are under way until the next transaction
	twice  bool             // the broker sees it twice
	first  firstTry         // what became of a try before the response

	code int16
	row  *transport.Row // of the retry table, that the code stands for
}

// endWhen is when the context of the call ends.
type endWhen uint8

const (
	endNever   endWhen = iota
	endAtRetry         // the first try has failed
	endAtHit           // the first try, or its response, is being held
)

// firstTry is the fate of the attempt before the one that got a response.
type firstTry uint8

const (
	noFirst   firstTry = iota
	firstLost          // applied, and its response lost
	firstCut           // it never arrived, which the client cannot know
)

// final reports whether the response stops the retries.
func (f fault) final() bool {
	return f.row != nil && f.row.Class != transport.ClassNone && !f.row.Class.Retries()
}

// networkFaults returns the faults without a code: those of each fault table, and others.
// What they hold is held until the cell removes them.
func networkFaults() []fault {
	one := func(a faultnet.Action) []faultnet.Fault { return []faultnet.Fault{{Action: a}} }
	fs := []fault{
		{name: "redialled", what: []faultnet.Fault{{Key: faultnet.Any, Action: faultnet.Refuse}}, redial: true},
		{name: "cut, arrives late, out of time", what: one(faultnet.CutLate), left: true, late: true, end: endAtRetry},
		{name: "unreachable, out of time", down: true, end: endAtRetry},
	}
	for _, nf := range faulttable.NetworkFaults {
		f := fault{name: nf.Name, what: one(nf.Action), late: nf.Action == faultnet.CutLate, twice: nf.Action == faultnet.Duplicate}
		f.left = !f.twice
		switch {
		case !nf.OutOfTime:
		case nf.Action == faultnet.Delay || nf.Action == faultnet.DelayRequest:
			f.end = endAtHit
		default:
			f.end = endAtRetry
		}
		fs = append(fs, f)
	}
	return fs
}

// codeFaults are the responses with a code of one row.
func codeFaults(row transport.Row, code int16) []fault {
	name := faulttable.CodeName(code)
	respond := func(a faultnet.Action) []faultnet.Fault { return []faultnet.Fault{{Action: a, Code: code}} }
	if row.Class == transport.ClassNone { // the code says that it was applied
		return []fault{{name: "applied, returned " + name, what: respond(faultnet.AnswerAfter), code: code, row: &row}}
	}
	fs := []fault{{name: "returned " + name, what: respond(faultnet.Answer), left: row.MaybeApplied}}
	if row.MaybeApplied {
		fs = append(fs, fault{name: "applied, returned " + name, what: respond(faultnet.AnswerAfter), left: true})
	}
	if row.Class.Retries() {
		fs = append(fs, fault{name: "returned " + name + ", out of time", what: respond(faultnet.Answer), left: row.MaybeApplied, end: endAtRetry})
	}
	for i := range fs {
		fs[i].code, fs[i].row = code, &row
	}
	return fs
}

// secondFaults are error responses after an attempt that got no response. An outcome in
// doubt must stay in doubt, whatever follows.
func secondFaults(row transport.Row, code int16) []fault {
	name := faulttable.CodeName(code)
	var fs []fault
	for first, action := range map[firstTry]faultnet.Action{firstLost: faultnet.CutAfter, firstCut: faultnet.CutBefore} {
		f := fault{
			name:  map[firstTry]string{firstLost: "lost, then returned " + name, firstCut: "cut, then returned " + name}[first],
			what:  []faultnet.Fault{{Action: action}, {Action: faultnet.Answer, Code: code}},
			first: first, left: true, code: code, row: &row,
		}
		if row.Class.Retries() {
			f.end, f.name = endAtRetry, f.name+", out of time"
		}
		fs = append(fs, f)
	}
	return fs
}

// faultsOf returns the faults of a scenario: those of the network, and at least
// one for each row of the retry table, or, where the same request has a scenario
// with all of them, for each kind of row.
func faultsOf(sc *scenario) []fault {
	fs := networkFaults()
	seen := make(map[transport.Row]bool)
	for _, a := range faulttable.Responses(sc.key) {
		kind := transport.Row{Class: a.Row.Class, MaybeApplied: a.Row.MaybeApplied}
		if sc.brief && (a.Row.Class.Retries() && seen[kind] || a.Code == faulttable.UnknownCode) {
			continue
		}
		seen[kind] = true
		fs = append(fs, codeFaults(a.Row, a.Code)...)
		if sc.seconds {
			fs = append(fs, secondFaults(a.Row, a.Code)...)
		}
	}
	filtered := fs[:0]
	for _, f := range fs {
		if f.end != endNever && sc.cut == nil || sc.skip != nil && sc.skip(f) {
			continue
		}
		filtered = append(filtered, f)
	}
	return filtered
}

// partForReal is the part of the table that runs against real brokers: what they do with
// a lost response, a copy, a slow response, and what they remember of a transaction whose
// EndTxn was rejected as if it were another's.
func partForReal(_ *scenario, f fault) bool {
	switch f.name {
	case "cut after", "duplicated", "response delayed, out of time":
		return true
	}
	return f.first == firstLost && (f.code == kerr.ProducerFenced.Code || f.code == kerr.InvalidTxnState.Code)
}

package shareconsumer_test

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/faulttable"
)

// fault is what meets the request of a scenario.
type fault struct {
	name    string
	what    faultnet.Fault // the scenario says which request
	effect  effect         // of the request that it meets, at the broker
	passes  bool           // the client gets the broker's response
	timeout bool           // it lasts longer than the client waits for a response
	late    bool           // a copy is under way until the cell's last step
	cut     bool           // the caller's context is done while the fault lasts

	code  int16
	level level
	row   *transport.Row // of the retry table, that the code stands for
	lost  int            // tries before it were applied, and their responses lost
}

// effect is whether the request was applied.
type effect uint8

const (
	notApplied effect = iota
	applied
	maybeApplied
)

// level is the position of the error code in a response.
type level uint8

const (
	whole       level = iota + 1 // at the top
	ofPartition                  // of the one partition
	ofAcks                       // of the acknowledgements in a fetch
)

var levelNames = map[level]string{whole: "", ofPartition: " of the partition", ofAcks: " of the acknowledgements"}

// shortly is a delay that a client waits for, and requestTimeout how long it
// waits in the cells whose faults last longer.
const (
	shortly        = 60 * time.Millisecond
	requestTimeout = 1500 * time.Millisecond
)

// networkFaults returns the faults without a code: those of each fault table, and delays.
// What they hold without a Delay is held until the cell removes the fault.
func networkFaults(sc *scenario) []fault {
	do := func(a faultnet.Action) faultnet.Fault { return faultnet.Fault{Action: a} }
	short := func(a faultnet.Action) faultnet.Fault { return faultnet.Fault{Action: a, Delay: shortly} }
	fs := []fault{
		{name: "response delayed", what: short(faultnet.Delay), effect: applied, passes: true},
		{name: "request delayed", what: short(faultnet.DelayRequest), effect: applied, passes: true},
		{name: "response delayed beyond the timeout", what: do(faultnet.Delay), effect: applied, timeout: true},
		{name: "request delayed beyond the timeout", what: do(faultnet.DelayRequest), timeout: true},
	}
	for _, nf := range faulttable.NetworkFaults {
		if nf.OutOfTime && !sc.cuts {
			continue
		}
		f := fault{name: nf.Name, what: do(nf.Action), cut: nf.OutOfTime}
		if nf.OutOfTime {
			f.what.Times = faultnet.Forever
		}
		switch nf.Action {
		case faultnet.CutAfter:
			f.effect = applied
		case faultnet.CutLate:
			f.effect, f.late = maybeApplied, true
		case faultnet.Duplicate, faultnet.Delay, faultnet.DelayRequest:
			f.effect, f.passes = applied, true
		}
		fs = append(fs, f)
	}
	return fs
}

// codeFaults returns the faults that inject a code of one row at one level of the response.
func codeFaults(sc *scenario, row transport.Row, code int16, at level) []fault {
	name := "responds " + faulttable.CodeName(code) + levelNames[at]
	rejection := fault{name: name, what: faultnet.Fault{Action: faultnet.Answer, Code: code}, code: code, level: at, row: &row}
	if of := levelKey(sc, at); at != whole && of != kmsg.Key(wire.TxnShareAcknowledgeKey) {
		// The broker sees the request, so the session advances.
		rejection.what.Action = faultnet.Rewrite
	}
	fs := []fault{rejection}
	if row.MaybeApplied {
		did := rejection
		did.name, did.what.Action, did.effect = "applied, "+name, faultnet.AnswerAfter, applied
		fs = append(fs, did)
	}
	if row.Class.Retries() && sc.cuts && !sc.later {
		cut := rejection
		cut.name, cut.what.Times, cut.cut = name+", out of time", faultnet.Forever, true
		fs = append(fs, cut)
	}
	return fs
}

// laterTries returns faults that follow applied attempts whose responses were lost. Those
// attempts must still count as having no response, whatever follows. One code per class is
// enough.
func laterTries(fs []fault) []fault {
	seen := make(map[transport.Class]bool)
	var later []fault
	for _, f := range fs {
		if f.level != whole || f.cut || f.effect != notApplied || seen[f.row.Class] {
			continue
		}
		of := f.name
		f.name, f.lost, f.effect = "lost, then "+of, 1, applied
		later = append(later, f)
		if len(seen) == 0 {
			f.name, f.lost = "lost twice, then "+of, 2 // the client then abandons the node
			later = append(later, f)
		}
		seen[f.row.Class] = true
	}
	return later
}

// reachesBroker reports whether the request arrives, but not as it was sent.
func (f fault) reachesBroker() bool {
	a := f.what.Action
	return f.row == nil && (a == faultnet.CutAfter || a == faultnet.CutLate || a == faultnet.Duplicate)
}

// levelKey is the key whose rows classify the code.
func levelKey(sc *scenario, at level) kmsg.Key {
	if at == ofAcks {
		return kmsg.ShareAcknowledge
	}
	return sc.key
}

// special lists the codes that the consumer handles individually rather than by class.
var special = []*kerr.Error{
	kerr.InvalidShareSessionEpoch, kerr.ShareSessionLimitReached, kerr.GroupIDNotFound, kerr.UnknownMemberID,
	kerr.StaleMemberEpoch, kerr.InvalidProducerIDMapping,
}

// faultsOf returns the faults of a scenario: those of the network and, at each place where
// the response has a code, the special codes and one of each class of the retry table.
// TestEachCodeOfAResponse has the others.
func faultsOf(sc *scenario) []fault {
	fs := networkFaults(sc)
	for _, at := range sc.levels {
		key := levelKey(sc, at)
		seen := make(map[transport.Row]bool)
		for _, a := range faulttable.Responses(key) {
			kind := transport.Row{Class: a.Row.Class, MaybeApplied: a.Row.MaybeApplied}
			isSpecial := slices.ContainsFunc(special, func(e *kerr.Error) bool { return e.Code == a.Code })
			if !seen[kind] || isSpecial {
				fs = append(fs, codeFaults(sc, a.Row, a.Code, at)...)
				seen[kind] = seen[kind] || !isSpecial
			}
		}
	}
	if sc.retried {
		fs = append(fs, laterTries(fs)...)
	}
	return slices.DeleteFunc(fs, func(f fault) bool { return sc.skip != nil && sc.skip(f) })
}

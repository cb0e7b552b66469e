package member

import (
	"slices"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// passOver is the [Invocation] of a call with records that were replayed for another group. The application gets
// only the other records, but all of them are committed.
type passOver[R comparable] struct {
	call *scheduler.Call[R]
	own  []R           // the records that the application gets, in the order of the call
	app  Invocation[R] // the application's invocation for own; nil if own is empty
}

// newInvocation returns the application's invocation for a call, wrapped in a passOver if the call needs one.
func (m *Member[R]) newInvocation(call Call[R]) Invocation[R] {
	isForOther := m.cfg.Scheduler.IsForOther
	if isForOther == nil || !slices.ContainsFunc(call.Records, isForOther) {
		return m.cfg.Application.NewInvocation(call)
	}
	call.Records = slices.DeleteFunc(slices.Clone(call.Records), isForOther)
	call.Tail = nil
	p := &passOver[R]{call: call.Call, own: call.Records}
	if len(p.own) > 0 {
		p.app = m.cfg.Application.NewInvocation(call)
	}
	return p
}

func (p *passOver[R]) Run() error {
	if p.app == nil {
		return nil
	}
	return p.app.Run()
}

// Finish adds a mark for each passed-over record to the application's result.
func (p *passOver[R]) Finish(err error) (scheduler.Result[R], []Output) {
	passed := scheduler.Mark{Skipped: true}
	if p.app == nil {
		return scheduler.Result[R]{Mark: passed, CommitBy: p.call.Began}, nil
	}
	res, output := p.app.Finish(err)
	if res.Undo {
		return res, output
	}
	if res.Marks == nil {
		res.Marks = make(map[R]scheduler.Mark)
	}
	own := p.own
	for _, r := range p.call.Records {
		isOwn := len(own) > 0 && own[0] == r
		if !isOwn {
			res.Marks[r] = passed
			continue
		}
		own = own[1:]
		verdict := res.MarkOf(r).Verdict
		runsAgain := verdict == scheduler.Retry || verdict == scheduler.Requeue || verdict == scheduler.Postponed
		if runsAgain {
			passed = scheduler.Mark{Verdict: scheduler.Requeue} // a later offset must not be committed before this one
		}
	}
	return res, output
}

// reportPassedOver returns how many records of committed calls were replayed for another group, and tells the log
// and the observers. Counting them when a call starts would count them again in each retry.
func (m *Member[R]) reportPassedOver(calls []*scheduler.Call[R]) (records int) {
	for _, c := range calls {
		for _, r := range c.Accepted {
			if c.IsSkipped(r) && m.cfg.Scheduler.IsForOther(r) {
				records++
				m.passedOver.Log(m.cfg.Source.Transport().Logger(), m.cfg.Source.Group(), m.cfg.Record(r))
			}
		}
	}
	if records > 0 {
		for _, o := range m.observers {
			o.PassedOver(m.cfg.Source.Group(), records)
		}
	}
	return records
}

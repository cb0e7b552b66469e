package calltest_test

import (
	"fmt"

	"github.com/ktxn/ktxn/txnsession"
)

func verdictOfCommit(err error) txnsession.Verdict {
	switch {
	case err == nil:
		return txnsession.Committed
	case txnsession.IsNotCommitted(err):
		return txnsession.Aborted
	}
	return txnsession.Unknown
}

// verdictOfDo follows Do's promise: after any error but an unknown outcome, the records never appear.
func verdictOfDo(err error) txnsession.Verdict {
	if err != nil && !txnsession.IsOutcomeUnknown(err) {
		return txnsession.Aborted
	}
	return verdictOfCommit(err)
}

func verdictOfStatus(status txnsession.CommitStatus) txnsession.Verdict {
	switch status {
	case txnsession.WasCommitted:
		return txnsession.Committed
	case txnsession.WasAborted:
		return txnsession.Aborted
	}
	return txnsession.Unknown
}

// conclude keeps the result of a call that ends a transaction. A dead process learns nothing.
func (p *process) conclude(b *batch, call string, verdict txnsession.Verdict, err error) {
	p.keep(b, conclusion{verdict: verdict, source: call}, err)
}

func (p *process) concludeFromOutcome(b *batch, call string, outcome txnsession.Outcome, err error) {
	source := fmt.Sprintf("%s (%s)", call, outcome.Evidence.Text)
	p.keep(b, conclusion{verdict: outcome.Verdict, source: source, isOutcome: true}, err)
}

func (p *process) concludeFromResult(b *batch, call string, result txnsession.CommitResult) {
	p.conclude(b, call, verdictOfStatus(result.Status), result.Err)
	p.concludeFromOutcome(b, "the Outcome of "+call, result.Outcome, nil)
}

func (p *process) keep(b *batch, c conclusion, err error) {
	if p.isDead() {
		return
	}
	p.did(fmt.Sprint(c.source, ": ", b.name, " is ", c.verdict), err)
	c.source, c.hadWarned = p.name+": "+c.source, p.hasLogged(noRecordsMessage)
	b.conclusions = append(b.conclusions, c)
}

package calltest_test

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/ktxn/ktxn/txnsession"
)

// checkOutput requires that a consumer sees each record once, and none that the program has withdrawn.
func (p *program) checkOutput(topics ...string) {
	committed := p.committedValues(topics...)
	for _, value := range slices.Sorted(maps.Keys(p.wanted)) {
		if committed[value] != p.wanted[value] {
			p.Errorf("wrong output: %s is committed %d times instead of %d", value, committed[value], p.wanted[value])
		}
		delete(committed, value)
	}
	if len(committed) > 0 {
		p.Errorf("corrupt: nobody has produced %v", committed)
	}
}

// checkIsQuiet requires that the process has logged nothing above INFO, except for one line of its allowed warning.
func (p *process) checkIsQuiet() {
	isAllowed := p.allowedWarning != ""
	for _, line := range p.log.all() {
		if isAllowed && strings.HasPrefix(line.Message, p.allowedWarning) {
			isAllowed = false
			continue
		}
		p.scene.Errorf("false alarm: %s logged %v", p.name, line)
	}
}

// succeeds requires that a call has returned nil, and reports whether it has.
func (p *process) succeeds(call string, err error) bool {
	if !p.did(call, err) {
		p.scene.Errorf("failure without a cause: %s in %s: %v", call, p.name, err)
	}
	return err == nil
}

// checkRecovered requires that a recovery reports the commit. If no evidence need be left, it may instead say that the
// outcome is lost. After any other result, the program would retry forever or write the batch again.
func (c *checkpoints) checkRecovered(p *process, call string, t ticket, err error) {
	isOvertaken := t.batch != c.current
	mayLackEvidence := t.isBare && !t.batch.isEmpty() && isOvertaken
	isLost := errors.Is(err, txnsession.ErrOutcomeLost) && !txnsession.IsNotCommitted(err)
	c.seen.note("an idle checkpoint was recovered from its identity", t.isBare && t.batch.isEmpty())
	if !c.seen.note("an outcome was lost", mayLackEvidence && isLost) {
		p.succeeds(call+" of "+t.String(), err)
	}
}

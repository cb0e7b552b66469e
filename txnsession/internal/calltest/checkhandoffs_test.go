package calltest_test

import (
	"time"

	"github.com/ktxn/ktxn/txnsession"
)

func (h *handOffs) check(committed map[string]int) {
	for _, b := range h.batches {
		if h.seen.note("an empty batch was saved", b.isEmpty() && b.isSaved); b.isEmpty() {
			continue // no verdict can mislead
		}
		visible := 0
		for _, value := range b.values {
			if committed[value] > 1 {
				h.Errorf("duplicate: %s", value)
			}
			visible += min(1, committed[value])
		}
		h.checkAllOrNothing(b, visible)
		h.checkNeverReopens(b)
		if b.isLate && (b.isPrepared || visible > 0) {
			h.Errorf("ID taken back: a replaced writer has written %s", b.name)
		}
		for _, c := range b.conclusions {
			h.checkConclusion(b, c, visible)
		}
	}
}

// wasHandedOffUnprepared is the one case in which a commit may leave out records: those that lingered or failed.
func (b *batch) wasHandedOffUnprepared() bool { return b.isSaved && !b.isPrepared }

func (h *handOffs) checkAllOrNothing(b *batch, visible int) {
	isWhole := visible == len(b.values)
	h.seen.note("a batch had to commit", b.mustCommit)
	h.seen.note("a saved batch was lost", b.isPrepared && b.isSaved && visible == 0)
	if visible > 0 && !b.mayCommit {
		h.Errorf("committed unasked: %d records of %s, which was neither saved nor committed by its writer", visible, b.name)
	}
	if visible > 0 && !isWhole && !b.wasHandedOffUnprepared() {
		h.Errorf("committed in part: %d of %d records of %s", visible, len(b.values), b.name)
	}
	if b.mustCommit && !isWhole {
		h.Errorf("lost: %s was saved, and recovered in time", b.name)
	}
}

func (h *handOffs) checkConclusion(b *batch, c conclusion, visible int) {
	isRight := true
	switch c.verdict {
	case txnsession.Committed:
		// Without Prepare, an open transaction may lack any of its records. If none was opened, the hand-off cannot
		// be told from an empty one, so its commit succeeds with a warning.
		mayLackAll := b.wasHandedOffUnprepared() && (b.wasLeftover || c.hadWarned && !c.isOutcome)
		isRight = visible > 0 || mayLackAll
	case txnsession.Aborted:
		isRight = visible == 0
	case txnsession.Nothing:
		isRight = visible == 0 && !b.isPrepared
	}
	if h.seen.note("a committer was warned of missing records", c.hadWarned) && visible > 0 {
		h.Errorf("false alarm: %s has records, but was logged to have none; %s", b.name, c.source)
	}
	if !isRight {
		h.Errorf("wrong verdict: %v, but %d of %d records of %s are committed (prepared %v, warned %v); %s",
			c.verdict, visible, len(b.values), b.name, b.isPrepared, c.hadWarned, c.source)
	}
}

func (h *handOffs) checkNeverReopens(b *batch) {
	isCommitted := false
	for _, c := range b.conclusions {
		if isCommitted && c.verdict == txnsession.Open {
			h.Errorf("wrong verdict: %s is open after its commit; %s", b.name, c.source)
		}
		isCommitted = isCommitted || c.verdict == txnsession.Committed
	}
}

func (h *handOffs) checkWaitIsLogged(p *process, t ticket, took time.Duration) {
	if h.seen.note("a recovery had to wait", took >= handOffPatience) && !p.hasLogged(waitingMessage) {
		h.Errorf("silent wait: %s spent %v on %v", p.name, took, t)
	}
}

// checkLossIsLogged follows a Complete that has returned nil. A program may look at nothing but that error.
func (h *handOffs) checkLossIsLogged(p *process, t ticket, verdict txnsession.Verdict) {
	isSafe := verdict == txnsession.Committed || verdict == txnsession.Nothing || t.batch.isEmpty()
	isReported := verdict == txnsession.Unknown && p.hasLogged(nothingToEndMessage)
	if h.seen.note("Complete returned nil without a commit", !isSafe) && !isReported {
		h.Errorf("silent Complete: %s got %v and no error for %v", p.name, verdict, t)
	}
}

// checkDoLeftItOpen follows a Do whose function failed after Prepare, when the writer had logged that so many times.
func (h *handOffs) checkDoLeftItOpen(w *writer, b *batch, err error, warnings int) {
	if b.isEmpty() || w.isDead() {
		return
	}
	if !txnsession.IsOutcomeUnknown(err) {
		h.Errorf("Do invites a retry: %s is prepared and saved: %v", b.name, err)
	}
	if len(w.log.containing(preparedInDoMessage)) == warnings {
		h.Errorf("silent Do: %s stays open", b.name)
	}
}

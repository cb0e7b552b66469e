package calltest_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// redoCommitter is a process that commits saved texts, and redoes the aborted ones. It knows no record.
type redoCommitter struct{ *preparer }

func (r *redos) newRedoCommitter(prefix string) redoCommitter {
	return redoCommitter{r.newPreparer(prefix)}
}

// runCommitter works on the oldest text, as its rival does. After an error, a new process takes over. The attempts are
// limited, because two committers with one prefix can fence each other forever.
func (r *redos) runCommitter(prefix string) {
	c := r.newRedoCommitter(prefix)
	for range 12 {
		b := r.awaitText()
		if b == nil {
			return
		}
		if !c.did("worked on "+b.name, c.workOn(b)) {
			c.kill()
			c = r.newRedoCommitter(prefix)
		}
	}
}

// awaitText returns a batch whose text the committers can see, or nil if there will be none.
func (r *redos) awaitText() *storedBatch {
	for {
		testkit.Pause(time.Until(time.Now().Truncate(time.Second).Add(time.Second))) // both committers wake together
		mayGetMore := r.writers.Load() > 0
		pending := r.store.pending()
		for _, b := range pending {
			if text := r.store.load(b); !time.Now().Before(text.visible) {
				return b
			}
		}
		if !mayGetMore && len(pending) == 0 {
			return nil
		}
	}
}

// workOn may begin with a Redo of the newest text, which is probably open.
func (c redoCommitter) workOn(b *storedBatch) error {
	if pending := c.r.store.pending(); len(pending) > 0 && c.r.errs("Redo without a Commit", 3) {
		newest := pending[len(pending)-1]
		text := c.r.store.load(newest)
		if err := c.redo(newest, text); err != nil && !errors.Is(err, producer.ErrNotAborted) {
			return err
		}
	}
	return c.deliver(b)
}

// deliver commits the batch's text, or replaces it with a copy. It may leave the copy to a later call.
func (c redoCommitter) deliver(b *storedBatch) error {
	r := c.r
	text := r.store.load(b)
	if !c.reaches("Commit") {
		return errDied
	}
	verdict, err := c.commit(text)
	c.did(fmt.Sprint("Commit of ", text.text, " is ", verdict), err)
	switch verdict {
	case txnsession.Aborted:
		return c.redo(b, text)
	case txnsession.Committed:
		if r.errs("Redo after a successful Commit", 4) {
			_ = c.redo(b, text) // the store keeps the result
		}
		return c.remove(b, text)
	}
	return err
}

func (c redoCommitter) commit(text *savedText) (txnsession.Verdict, error) {
	if c.r.oneIn(3) {
		committer, err := txnsession.NewCommitter(c.client)
		if err != nil {
			return txnsession.Unknown, err
		}
		result := committer.Commit(c.ctx(), []txnsession.PreparedTxn{c.r.parse(text)})[0]
		return verdictOfStatus(result.Status), result.Err
	}
	s, err := c.resume(text)
	if err == nil {
		err = s.Commit(c.ctx())
	}
	return verdictOfCommit(err), err
}

func (c redoCommitter) remove(b *storedBatch, committed *savedText) error {
	if !c.reaches("removing a text") {
		return errDied
	}
	if !c.r.store.remove(b, committed) {
		c.r.Errorf("replaced although it is committed: %s as %s", b.name, committed.text)
	}
	return nil
}

// redo prepares a copy of old, and saves it unless the rival was first.
func (c redoCommitter) redo(b *storedBatch, old *savedText) error {
	r := c.r
	if !c.reaches("Redo") {
		return errDied
	}
	redone, err := c.prepare(func(ctx context.Context, s *txnsession.Session) error { return c.callRedo(ctx, s, old) })
	if err != nil {
		return err
	}
	if !c.reaches("replacing a text") {
		return errDied
	}
	if !r.save(b, old, redone) {
		return c.discard(redone)
	}
	if !c.reaches("the commit of a copy") {
		return errDied
	}
	switch {
	case !r.isCalm.Load() && !r.oneIn(3):
		return nil
	case c.usesPool || r.oneIn(2):
		return c.deliver(b)
	}
	if err := c.session.Commit(c.ctx()); err != nil {
		return err
	}
	return c.remove(b, redone)
}

func (c redoCommitter) callRedo(ctx context.Context, s *txnsession.Session, old *savedText) error {
	r := c.r
	c.isInRedo.Store(true)
	err := producer.Redo(ctx, s, r.parse(old))
	c.isInRedo.Store(false)
	c.did("Redo of "+old.text, err)
	r.seen.note(callRedo, true)
	if r.note("a committer died in Redo", c.isDead()) {
		return errDied
	}
	r.store.noteRedo(old, err)
	r.note("Redo in a pool", err == nil && c.usesPool)
	r.note("Redo in a plain session", err == nil && !c.usesPool)
	if err != nil && !c.usesPool && r.errs("commit after a failed Redo", 1) {
		if s.Commit(c.ctx()) == nil {
			r.Errorf("committed after Redo of %s has failed: %v", old.text, err)
		}
	}
	return err
}

// discard aborts a copy that has lost the race, or leaves it to the timeout or a takeover.
func (c redoCommitter) discard(loser *savedText) error {
	if c.r.note("a losing copy was abandoned", c.r.oneIn(2)) {
		return nil
	}
	if !c.reachesOrDies("the abort of a losing copy", c.r.oneIn(3)) {
		return errDied
	}
	err := c.abort(loser)
	c.r.note("a losing copy was aborted", err == nil)
	return err
}

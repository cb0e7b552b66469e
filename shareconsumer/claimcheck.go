package shareconsumer

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ktxn/ktxn/internal/shareack"
)

var errChecking = errors.New("the claim log is still being read and compared with the group's offsets")

// claimCheck is one attempt to read the claim log and to compare it with the group's offsets.
type claimCheck struct {
	done chan struct{}
	err  error // set before done is closed

	waitReason error // why the brokers could not tell at the last attempt; c.mu guards it
}

// prepare waits until the log has been read and compared with the group's offsets in the
// subscribed topics. The check continues if ctx is canceled; otherwise Polls with a short
// timeout would keep restarting it and it would never finish.
func (cl *claims) prepare(ctx context.Context) error {
	c := cl.c
	c.mu.Lock()
	check := cl.startCheck()
	c.mu.Unlock()
	if check == nil {
		return nil
	}
	select {
	case <-check.done:
	case <-ctx.Done():
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isClosing() {
		return ErrClosed
	}
	select {
	case <-check.done:
		if cl.check == check {
			cl.check = nil
		}
		return check.err
	default:
		return fmt.Errorf("%w: %w", context.Cause(ctx), cl.checkReason())
	}
}

// checkReason returns why Poll waits for a check, or nil if there is none. c.mu is held.
func (cl *claims) checkReason() error {
	switch {
	case cl == nil, cl.check == nil:
		return nil
	case cl.check.waitReason != nil:
		return fmt.Errorf("%w: %w", errChecking, cl.check.waitReason)
	}
	return errChecking
}

// startCheck returns the check to wait for, or nil if none is needed. c.mu is held.
func (cl *claims) startCheck() *claimCheck {
	c := cl.c
	topics := slices.DeleteFunc(slices.Clone(c.topics), func(t string) bool { return cl.checked[t] })
	switch {
	case c.isClosing(), cl.opened && len(topics) == 0:
		return nil
	case cl.check != nil:
		return cl.check
	}
	check := &claimCheck{done: make(chan struct{})}
	cl.check = check
	c.work.Go(func() {
		defer close(check.done)
		if check.err = cl.runCheck(c.closing, check, topics); check.err != nil {
			return
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		cl.opened, cl.check = true, nil
		cl.setChecked(topics)
	})
	return check
}

// setChecked records that topics have passed a check. c.mu is held.
func (cl *claims) setChecked(topics []string) {
	for _, t := range topics {
		cl.checked[t] = true
	}
}

// checkAhead is prepare for topics that the consumer is about to subscribe to.
func (cl *claims) checkAhead(ctx context.Context, topics []string) error {
	if err := cl.prepare(ctx); err != nil { // so that only one check opens the log
		return err
	}
	if err := cl.runCheck(ctx, new(claimCheck), topics); err != nil {
		return err
	}
	cl.c.mu.Lock()
	defer cl.c.mu.Unlock()
	cl.setChecked(topics)
	return nil
}

func (cl *claims) runCheck(ctx context.Context, check *claimCheck, topics []string) error {
	c := cl.c
	switch version, err := c.tc.TransactionVersion(ctx, "", true); {
	case err != nil:
		return err
	case version < 2:
		return fmt.Errorf("%w: %w", ErrClaimLogConfig, shareack.ErrClaimsNeedTV2)
	}
	if err := cl.log.Open(ctx); err != nil {
		return err
	}
	waiting := func(why error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		check.waitReason = why
	}
	if err := cl.log.CheckProgress(ctx, topics, waiting); err != nil {
		return err
	}
	if cl.finder != nil {
		if err := cl.finder.prepare(ctx, topics); err != nil {
			return err
		}
	}
	return c.joinSiblings(ctx)
}

package transport

import (
	"context"
)

// retrier holds the retry state of a lookup, such as for a coordinator or topic metadata.
// The caller runs the loop; retrier handles the backoff, logging and hooks between
// attempts.
type retrier struct {
	c       *Client
	key     int16 // API key of the request
	attempt int
	streak  streak
	wait    WaitLog
	last    error // error of the last attempt that was to be retried
}

// newRetrier returns a retrier for one lookup. what completes the log line "still waiting
// for".
func (c *Client) newRetrier(key int16, what string) retrier {
	return retrier{c: c, key: key, wait: NewWaitLog(c.log, what)}
}

// backOff records that an attempt failed with err and sleeps until the next one is due. It
// returns an error if retries must stop: ctx is done, the client is closed, or the error is
// persistent. keyvals identify the lookup in the log.
func (rt *retrier) backOff(ctx context.Context, node int32, maybeSent bool, err error, keyvals ...any) error {
	rt.attempt++
	rt.streak.count(codeOf(err))
	if err := rt.streak.persistentError(err); err != nil {
		return err
	}
	rt.last = err
	rt.wait.Failed(err, keyvals...)
	delay := rt.c.backoff(rt.attempt)
	rt.c.Retried(Retry{Key: rt.key, Node: node, Attempt: rt.attempt, Backoff: delay, MaybeSent: maybeSent, Err: err})
	if err := sleepBeforeRetry(ctx, delay, rt.c.Done()); err != nil {
		if ctx.Err() != nil {
			err = newContextError(ctx, rt.last)
		}
		return err
	}
	return nil
}

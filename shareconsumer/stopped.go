package shareconsumer

import (
	"cmp"
	"errors"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Err returns why the consumer cannot continue until a person acts, or nil. It sends no request and does not block,
// so a loop's condition or a probe can call it.
//
//   - After Close has begun, the error matches [ErrClosed]. After the netclient is closed, it matches
//     kgo.ErrClientClosed.
//   - Once a Poll or a transaction has found the claim log unusable, it matches [ErrClaimLogConfig] or
//     [ErrClaimLogLost]. If the consumer cannot set up its group, it matches [ErrGroupNotSetUp]. If you fix the
//     cause and the failed step then succeeds, Err is nil again.
//
// Err is nil before the first Poll, and while the consumer retries by itself: during an outage, after it has lost its
// membership or its locks, and while a topic or an ACL of its input is missing. Poll reports those errors. One
// outage is an exception: if the first Poll gets no start offset for a partition for 20 s, the group may have been
// deleted, so the error is ErrClaimLogConfig.
//
// Err is also nil after [ErrTransactionalAcksUnsupported]. That worker has records and no claim log, so each of its
// restarts would bring the records closer to being lost. It should hold them, and keep reporting the error.
func (c *Consumer) Err() error {
	pr := &c.proto
	if pr.tc == nil {
		return pr.fail(opStopped, errNoClient)
	}
	pr.mu.Lock()
	defer pr.mu.Unlock()
	if pr.isClosing() {
		return pr.fail(opStopped, ErrClosed)
	}
	select {
	case <-pr.tc.Done():
		return pr.fail(opStopped, kgo.ErrClientClosed)
	default:
	}
	if err := cmp.Or(pr.setUpFault.err, c.txns.readFault.err, c.txns.writeFault.err); err != nil {
		return pr.fail(opStopped, err)
	}
	return nil
}

const opStopped = "stopped"

// fault is why one step of the consumer fails until a person acts. protocol.mu guards it.
type fault struct{ err error }

// note takes the result of an attempt. A transient error shows neither a fault nor its end.
func (f *fault) note(err error) {
	needsPerson := errors.Is(err, ErrClaimLogConfig) || errors.Is(err, ErrClaimLogLost) || errors.Is(err, ErrGroupNotSetUp)
	if err == nil || needsPerson {
		f.err = err
	}
}

// noteResult calls f.note. mu is not held.
func (t *transactions) noteResult(f *fault, err error) {
	t.proto.mu.Lock()
	defer t.proto.mu.Unlock()
	f.note(err)
}

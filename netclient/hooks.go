package netclient

import (
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Retry describes a failed attempt that will be retried. For a Produce request,
// it may cover only some of the batches; Attempt and Backoff are then the
// maximum over those batches.
type Retry struct {
	// Key is the request's API key, as in kmsg.NameForKey.
	Key int16
	// Node is the target broker, or -1 if the request could go to any broker or
	// none was found.
	Node int32
	// Attempt counts from 1.
	Attempt int
	// Backoff is the delay before the next attempt.
	Backoff time.Duration
	// MaybeSent is false if no byte of this attempt left the process.
	MaybeSent bool
	// Err wraps a *kerr.Error or a network error.
	Err error
}

// HookRetry is called for each failed attempt that will be retried. The
// attempts of a request are reported in order. A Produce request is retried
// without waiting for the hook, so Flush may return before the hook is called.
//
// Register hooks with [WithHooks], or with kgo.WithHooks if they also implement
// a kgo hook interface. They must be fast and safe for concurrent use, and must
// not call the client.
type HookRetry interface {
	// OnRetry is passed the failed attempt.
	OnRetry(Retry)
}

// HookCoordinatorChange is called when a transactional ID has moved to another
// coordinator. See [HookRetry] for how to register hooks.
type HookCoordinatorChange interface {
	// OnCoordinatorChange is passed the transactional ID and the node IDs of
	// the old and new coordinators.
	OnCoordinatorChange(transactionalID string, from, to int32)
}

// onRetry and onCoordinatorChange forward transport events to one hook.

func onRetry(h kgo.Hook, r transport.Retry) {
	if h, ok := h.(HookRetry); ok {
		h.OnRetry(Retry(r))
	}
}

func onCoordinatorChange(h kgo.Hook, id string, from, to int32) {
	if h, ok := h.(HookCoordinatorChange); ok {
		h.OnCoordinatorChange(id, from, to)
	}
}

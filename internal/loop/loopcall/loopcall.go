// Package loopcall describes a call of a txnloop handler, for the inbox, a table and txnlooptest.
package loopcall

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/member"
)

// MayLeave wraps a handler so that a loop recognizes it, and lets it leave records for the next call as
// txnloop.Each does. Tx is txnloop.Tx. The loop goes by the wrapper's code, of which inlining would make copies.
// The loop also calls start when a Run begins, which must not block.
//
//go:noinline
func MayLeave[Tx any](handle func(context.Context, *Tx, []*kgo.Record) error, start func(*Loop)) func(context.Context, *Tx, []*kgo.Record) error {
	return func(ctx context.Context, tx *Tx, records []*kgo.Record) error {
		if s, ok := ctx.(Starting); ok {
			start(s.Loop)
			return nil
		}
		return handle(ctx, tx, records)
	}
}

// Starting is the context that makes the result of [MayLeave] call start. A handler is only a function, so
// a loop has no other way to reach it.
type Starting struct {
	context.Context //nolint:containedctx // it is a context
	Loop            *Loop
}

// Call is one call of a loop's handler.
type Call interface {
	// Loop returns the running loop, or nil in txnlooptest.
	Loop() *Loop
	// IsProbe and Reject are those of txnloop.Tx.
	IsProbe() bool
	Reject(r *kgo.Record, cause error)
	// AsRead returns r as it was fetched, or r itself if it is not one of the call's records. The result
	// must not be modified.
	AsRead(r *kgo.Record) *kgo.Record
	// ForHandler returns ctx with the trace of r, and a copy that shares no memory with r. A table rejects a
	// write for that copy.
	ForHandler(ctx context.Context, r *kgo.Record) (context.Context, *kgo.Record)
	// Leave leaves the last n records for the next call. It does nothing and returns false if the
	// handler is wrapped in another, which may have produced output for them.
	Leave(n int) bool
	// IsWrapped reports whether the handler is wrapped in another.
	IsWrapped() bool
	// Assignment returns that of a partition. It is nil in a share group, or if the member has lost the partition.
	Assignment(topic string, partition int32) *Assignment
	// Skipped says that records needed no work. Their success then does not count as proof that there is
	// no outage, which would get a failing record dead-lettered.
	Skipped(records []*kgo.Record)
	// Misused makes Run end with err, and returns it.
	Misused(err error) error
}

// Loop is one Run of a *txnloop.Loop.
type Loop struct {
	Transport                *transport.Client
	Group                    string
	IsShareGroup             bool
	RetryFor, HandlerTimeout time.Duration
	// IsInOrder is set if a partition's records are handled in the order of their offsets.
	IsInOrder bool
	// TimeLimit is how long a call may keep starting records. It should then leave the rest with [Call.Leave], so that
	// it neither delays a commit nor times out. It is the lesser of scheduler.SlowCall and a quarter of HandlerTimeout.
	TimeLimit time.Duration
	// Go starts task, unless this Run has already started one with the same key. Run cancels its context
	// and waits for it before it returns. If task fails, Run ends with its error.
	Go func(key any, task func(context.Context) error)
}

// Result is what a call without a loop has done with its Tx.
type Result struct {
	Output []member.Output
	// Rejected has the causes by the index of the input record.
	Rejected map[int]error
}

// MadeUpGroup is a key in the context of a Run whose group exists only for a test. A handler that belongs
// to a group, as an inbox's does, then works as it does without a loop.
type MadeUpGroup struct{}

// ErrNoKey is state.ErrNoKey.
var ErrNoKey = errors.New("the record has no key, so the table has no value for it: skip such records, or pass them to Tx.Reject")

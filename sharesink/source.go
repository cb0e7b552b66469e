package sharesink

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// shareSource is a task's share consumer, as the source of its member.
type shareSource interface {
	member.Source[*shareconsumer.Record]

	// HasClaimLog reports whether the consumer's transactions use a claim log.
	HasClaimLog() bool
	// Acknowledge stages the acknowledgements of a commit.
	Acknowledge(ctx context.Context, s *txnsession.Session, commit scheduler.Commit[*shareconsumer.Record]) error
	// StillLocked returns the records that are locked and not acknowledged.
	StillLocked(recs []*shareconsumer.Record) []*shareconsumer.Record
	// AckOfRejected returns how rejected records are acknowledged.
	AckOfRejected() kgo.AckStatus
	// MarkAcks acknowledges records outside of a transaction. The next fetch or FlushAcks sends the acknowledgements.
	MarkAcks(status kgo.AckStatus, recs []*shareconsumer.Record)
	// FlushAcks sends the marked acknowledgements, and waits for their results.
	FlushAcks(ctx context.Context) error
	// Close closes the consumer. It is needed only if Run is never called.
	Close()
}

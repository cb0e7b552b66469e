package producer

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnsession"
)

// noOwnSessionError is returned by the methods in this file for a producer
// created by New, whose transactions are controlled through the session.
type noOwnSessionError struct{}

func (noOwnSessionError) Error() string {
	return "the session was passed to producer.New: call the session's own method"
}
func (noOwnSessionError) Unwrap() error { return txnsession.ErrState }

func (p *Producer) requireOwnSession(op string) error {
	if p.hasOwnSession {
		return nil
	}
	return newError(op, p.session, noOwnSessionError{})
}

// Initialize calls Session.Initialize for a producer created by
// [NewTransactional]. On any other producer, Initialize and the other
// transaction methods fail with [txnsession.ErrState].
func (p *Producer) Initialize(ctx context.Context) error {
	if err := p.requireOwnSession("initialize"); err != nil {
		return err
	}
	return p.session.Initialize(ctx)
}

// Begin calls Session.Begin; see [Producer.Initialize].
func (p *Producer) Begin(ctx context.Context) error {
	if err := p.requireOwnSession("begin"); err != nil {
		return err
	}
	return p.session.Begin(ctx)
}

// Commit calls Session.Commit, which flushes first; see [Producer.Initialize].
func (p *Producer) Commit(ctx context.Context) error {
	if err := p.requireOwnSession("commit"); err != nil {
		return err
	}
	return p.session.Commit(ctx)
}

// Abort calls Session.Abort; see [Producer.Initialize]. Records that are not
// sent yet fail with kgo.ErrAborting.
func (p *Producer) Abort(ctx context.Context) error {
	if err := p.requireOwnSession("abort"); err != nil {
		return err
	}
	return p.session.Abort(ctx)
}

// SendOffsets calls Session.SendOffsets; see [Producer.Initialize].
func (p *Producer) SendOffsets(ctx context.Context, offsets map[string]map[int32]kgo.EpochOffset, group txnsession.GroupMetadata) error {
	if err := p.requireOwnSession("send offsets"); err != nil {
		return err
	}
	return p.session.SendOffsets(ctx, offsets, group)
}

// Prepare calls Session.Prepare, which flushes first; see
// [Producer.Initialize].
func (p *Producer) Prepare(ctx context.Context) (txnsession.PreparedTxn, error) {
	if err := p.requireOwnSession("prepare"); err != nil {
		return txnsession.PreparedTxn{}, err
	}
	return p.session.Prepare(ctx)
}

// Complete calls Session.Complete; see [Producer.Initialize].
func (p *Producer) Complete(ctx context.Context, stored txnsession.PreparedTxn) (txnsession.Verdict, error) {
	if err := p.requireOwnSession("complete"); err != nil {
		return txnsession.Unknown, err
	}
	return p.session.Complete(ctx, stored)
}

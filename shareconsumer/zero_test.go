package shareconsumer_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/shareconsumer"
)

func TestZeroConsumerDoesNotPanicWhereItNeedsNoClient(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var c shareconsumer.Consumer
	require.Empty(t, c.Group())
	require.Zero(t, c.GroupMetadata())
	require.ErrorContains(t, c.AcknowledgeTransactionally(ctx, nil), "the session is nil")
	c.MarkAcks(0)
	for r, err := range c.Records(ctx) {
		t.Errorf("Records yielded %v, %v after the context was canceled", r, err)
	}
}

func TestNilConsumerIgnoresInvalidStatus(t *testing.T) {
	t.Parallel()
	var c *shareconsumer.Consumer
	require.NotPanics(t, func() { c.MarkAcks(0) })
}

package txnsession_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

const commitIsMissing = "WARN Close aborts a transaction with records"

func TestCloseWarnsOnlyIfCommitSeemsToBeMissing(t *testing.T) {
	// A case gets a producer with one unsent record, and what cancels that record's context.
	type setup struct {
		*kit

		p      *producer.Producer
		cancel context.CancelFunc
	}
	for name, tc := range map[string]struct {
		before func(setup)
		warns  bool
	}{
		"an unsent record":        {func(setup) {}, true},
		"a written record":        {func(k setup) { require.NoError(k, k.p.Flush(k.Ctx())) }, true},
		"committed":               {func(k setup) { require.NoError(k, k.p.Commit(k.Ctx())) }, false},
		"aborted":                 {func(k setup) { require.NoError(k, k.p.Abort(k.Ctx())) }, false},
		"the request was done":    {func(k setup) { k.cancel() }, false},
		"a record has failed":     {func(k setup) { require.Error(k, k.p.ProduceSync(k.Ctx(), new(kgo.Record)).FirstErr()) }, false},
		"Commit was tried":        {func(k setup) { require.Error(k, k.p.Commit(k.Within(0))) }, false},
		"Close's context is done": {func(k setup) { require.NoError(k, k.p.Close(k.Within(0))) }, false},
		"no records": {func(k setup) {
			require.NoError(k, k.p.Commit(k.Ctx()))
			require.NoError(k, k.p.Begin(k.Ctx()))
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				log := k.withLog()
				p, err := producer.NewTransactional(k.nc, "shop", kgo.ManualFlushing())
				require.NoError(t, err)
				require.NoError(t, p.Initialize(k.Ctx()))
				require.NoError(t, p.Begin(k.Ctx()))
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				p.Produce(ctx, &kgo.Record{Topic: k.Topic}, nil)

				tc.before(setup{k, p, cancel})
				require.NoError(t, p.Close(k.Ctx()))
				require.Equal(t, tc.warns, len(log.Lines(commitIsMissing)) == 1, log.Lines(""))
			})
		})
	}
}

func TestPoolCloseWarnsOfRunningRequestOnly(t *testing.T) {
	for _, isReleased := range []bool{false, true} {
		onTV2(t, func(t *testing.T, k *kit) {
			log := k.withLog()
			p := k.pool(1)
			s := k.acquire(p)
			require.NoError(t, s.Begin(k.Ctx()))
			k.produceTo(t.Context(), s, "order")
			if isReleased {
				p.Release(s)
			}
			require.NoError(t, p.Close(k.Ctx()))
			require.Equal(t, txnsession.StateClosed, s.State())
			require.Equal(t, isReleased, len(log.Lines(commitIsMissing)) == 0)
		})
	}
}

package txnloop_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txnloop"
)

// startOffset returns the share group's oldest unacknowledged offset in partition 0.
func (k *kit) startOffset() int64 {
	k.Helper()
	groups, err := k.admin.DescribeShareGroupOffsets(k.Context(), k.group)
	require.NoError(k, err)
	return groups[k.group].Offsets[k.in][0].StartOffset
}

func TestShareMemberThatStopsFetchingSendsItsAcknowledgements(t *testing.T) {
	const long = 12 * time.Second
	slow := func() error { <-time.After(long); return nil }
	for name, tc := range map[string]struct {
		others func() error // handles all records but the first
		opts   []txnloop.Opt
	}{
		"long call":             {others: slow},
		"long concurrent calls": {slow, []txnloop.Opt{txnloop.Concurrency(2)}},
		"full buffer":           {slow, []txnloop.Opt{txnloop.Concurrency(64), txnloop.MaxBufferedBytes(1000)}},
		"backoff":               {others: func() error { return txnloop.RetryAfter(errBad, long) }},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{withClaims}, 1, func(k *kit) {
				k.produce(30)
				p := k.run(txnloop.Each(func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
					if r.Offset > 0 {
						return tc.others()
					}
					k.pass(1100 * time.Millisecond) // Each then leaves the others to the next call
					return nil
				}), tc.opts...)
				p.awaitRecords(1)
				k.pass(3100 * time.Millisecond)
				require.EqualValues(k, 1, k.startOffset())
			})
		})
	}
}

func TestBusyShareMemberSendsAcknowledgementsOnlyWithFetches(t *testing.T) {
	for _, call := range []time.Duration{50 * time.Millisecond, 700 * time.Millisecond} {
		t.Run(fmt.Sprint(call), func(t *testing.T) {
			serialAndConcurrent(t, []setup{withClaims}, 1, func(k *kit, concurrency txnloop.Opt) {
				k.produce(2500)
				p := k.run(txnloop.Each(func(context.Context, *txnloop.Tx, *kgo.Record) error {
					k.pass(call)
					return nil
				}), concurrency)
				k.pass(2 * time.Second)
				whileGrowing := p.net.Requests(int16(kmsg.ShareFetch))
				k.pass(12 * time.Second)
				require.Positive(k, k.startOffset())
				require.Zero(k, p.net.Requests(int16(kmsg.ShareAcknowledge)))
				require.LessOrEqual(k, p.net.Requests(int16(kmsg.ShareFetch))-whileGrowing, 7, "one every two seconds")
			})
		})
	}
}

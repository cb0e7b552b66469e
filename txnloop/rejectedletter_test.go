package txnloop_test

import (
	"bytes"
	"context"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

// rejecting returns a handler that rejects the bad numbers and mirrors the others.
func (k *kit) rejecting(bad func(int) bool) txnloop.Handler {
	return txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		if bad(number(r)) {
			tx.Reject(r, errBad)
			return nil
		}
		return k.mirror(ctx, tx, []*kgo.Record{r})
	})
}

func (k *kit) lettersWith(setting, value string) {
	k.Helper()
	k.letters = "strict-" + k.letters
	_, err := k.admin.CreateTopic(k.Context(), 1, 1, map[string]*string{setting: kadm.StringPtr(value)}, k.letters)
	require.NoError(k, err)
}

// produceOversized produces the next number with a header that does not fit into a dead letter.
func (k *kit) produceOversized() {
	k.Helper()
	r := &kgo.Record{Topic: k.in, Value: []byte{byte('0' + k.sent)}, Headers: []kgo.RecordHeader{{Key: "h", Value: bytes.Repeat([]byte("x"), 5000)}}}
	require.NoError(k, k.raw.ProduceSync(k.Context(), r).FirstErr())
	k.sent++
}

var uncompressed = txnloop.ProducerOpts(kgo.ProducerBatchCompression(kgo.NoCompression()))

func TestKeylessDeadLetterOfACompactedTopicGetsItsOriginAsTheKey(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.lettersWith("cleanup.policy", "compact")
		k.produce(3)
		k.keys = 10
		k.produce(3)
		p := k.run(k.rejecting(oneOf(1, 4)), txnloop.DeadLetters(k.letters))
		k.finished(1, 4)
		require.NoError(k, p.stop())
		keys := make(map[int]string)
		for _, r := range k.records(k.letters) {
			keys[number(r)] = string(r.Key)
		}
		require.Equal(k, map[int]string{1: "in/0/1", 4: "4"}, keys)
	})
}

func TestRejectedDeadLetterEndsRunAfterTheOtherRecords(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.lettersWith("max.message.bytes", "4000")
		k.produce(4)
		k.produceOversized()
		k.produce(4)
		err := k.run(k.rejecting(oneOf(2, 4, 6)), txnloop.DeadLetters(k.letters), uncompressed).wait()
		require.ErrorIs(k, err, kerr.MessageTooLarge)
		require.ErrorContains(k, err, `offset 4 of partition 0 of topic "in"`)
		out, dead := []int{0, 1, 3}, []int{2}
		if k.share {
			out, dead = append(out, 5, 7, 8), append(dead, 6)
		}
		require.ElementsMatch(k, out, k.read(k.out))
		require.ElementsMatch(k, dead, k.read(k.letters))
	})
}

func TestRejectedDeadLetterTakesNoLastDeliveriesWithIt(t *testing.T) {
	on(t, []setup{withClaims, withKIP1289}, 1, func(k *kit) {
		k.config(map[string]string{"share.delivery.count.limit": "2"})
		k.lettersWith("max.message.bytes", "4000")
		k.produce(2)
		k.produceOversized()
		k.produce(2)
		var errs []error
		for range 2 {
			p := k.run(retriable(k.failing(func(int) bool { return true })), txnloop.DeadLetters(k.letters), uncompressed)
			p.awaitFailure("handle")
			k.pass(5 * time.Second) // last deliveries are fetched one by one
			errs = append(errs, p.stop())
		}
		require.NoError(k, errs[0])
		require.ErrorContains(k, errs[1], `offset 2 of partition 0 of topic "in"`)
		require.Equal(k, []int{0, 1, 3, 4}, slices.Sorted(slices.Values(k.read(k.letters))))
	})
}

// The record nearly fills the input's limit, and its handler panics with a long message.
// docs/reference/txnloop-failures.md advises a limit that is 64 KiB above the input's.
func TestDeadLetterOfTheLargestRecordNeedsRoomForItsHeaders(t *testing.T) {
	const (
		inputLimit = 100_000
		withRoom   = inputLimit + 64<<10
	)
	for name, c := range map[string]struct {
		topicLimit  int
		clientLimit int32
		fits        bool
	}{
		"topic with room":            {topicLimit: withRoom, fits: true},
		"topic and client with room": {topicLimit: withRoom, clientLimit: withRoom, fits: true},
		"topic only just higher":     {topicLimit: inputLimit + 1000},
		"client like the input's":    {topicLimit: withRoom, clientLimit: inputLimit},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative}, 1, func(k *kit) {
				k.lettersWith("max.message.bytes", strconv.Itoa(c.topicLimit))
				require.NoError(k, k.raw.ProduceSync(k.Context(), &kgo.Record{Topic: k.in, Value: make([]byte, inputLimit-100)}).FirstErr())
				k.sent++
				k.produce(1)
				opts := []txnloop.Opt{txnloop.DeadLetters(k.letters), txnloop.ProbeAhead(), txnloop.RetryFor(time.Second), uncompressed}
				if c.clientLimit > 0 {
					opts = append(opts, txnloop.ProducerOpts(kgo.ProducerBatchMaxBytes(c.clientLimit)))
				}
				p := k.run(oneByOne(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
					if recs[0].Offset == 0 {
						panic(strings.Repeat("x", 100_000))
					}
					return k.mirror(ctx, tx, recs)
				}), opts...)
				if c.fits {
					k.finished(0)
					return
				}
				require.ErrorIs(k, p.wait(), kerr.MessageTooLarge)
			})
		})
	}
}

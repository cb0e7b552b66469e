package sharesink_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// rejecting returns a task that rejects the bad values and mirrors the others.
func (k *kit) rejecting(bad ...string) *task {
	return &task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
		errs := make(sharesink.RecordErrors)
		for _, r := range rs {
			if slices.Contains(bad, string(r.Value)) {
				errs[r] = errors.New("unreadable")
			} else {
				tc.Produce(ctx, &kgo.Record{Topic: k.out, Value: r.Value}, nil)
			}
		}
		return errs
	}}
}

func (k *kit) lettersWith(setting, value string) string {
	k.Helper()
	k.letters = "strict-" + k.letters
	_, err := kadm.NewClient(k.raw).CreateTopic(k.ctx(), 1, 1, map[string]*string{setting: &value}, k.letters)
	require.NoError(k, err)
	return k.letters
}

// produceKeyless writes the next number without a key, and with a header that cannot be compressed.
func (k *kit) produceKeyless(headerBytes int) {
	k.Helper()
	header := kgo.RecordHeader{Key: "h", Value: make([]byte, headerBytes)}
	_, _ = rand.Read(header.Value)
	require.NoError(k, k.raw.ProduceSync(k.ctx(), &kgo.Record{Value: fmt.Append(nil, k.sent), Headers: []kgo.RecordHeader{header}}).FirstErr())
	k.sent++
}

func TestKeylessDeadLetterOfACompactedTopicGetsItsOriginAsTheKey(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		cfg.DeadLetterTopic = k.lettersWith("cleanup.policy", "compact")
		k.produce(2)
		k.produceKeyless(1)
		w := k.run(k.nc, cfg, only(k.rejecting("1", "2")))
		k.eventually(func() bool { return len(k.read(k.letters)) == 2 }, "both are dead letters")
		require.NoError(k, w.stop())
		var keys []string
		for _, r := range k.records(k.letters) {
			keys = append(keys, string(r.Key))
		}
		require.ElementsMatch(k, []string{"1", k.in + "/0/2"}, keys)
		require.Equal(k, once("", 0, 1), k.read(k.out))
		k.nothingLeft()
	})
}

func TestRejectedDeadLetterEndsTheWorkerAfterTheOtherRecords(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		cfg.DeadLetterTopic = k.lettersWith("max.message.bytes", "4000")
		k.produce(2)
		k.produceKeyless(5000)
		k.produce(2)
		err := k.run(k.nc, cfg, only(k.rejecting("1", "2", "3"))).wait()
		require.ErrorIs(k, err, kerr.MessageTooLarge)
		require.ErrorContains(k, err, "offset 2 of partition 0")
		require.Equal(k, map[string]int{"0": 1, "4": 1}, k.read(k.out))
		require.Equal(k, map[string]int{"1": 1, "3": 1}, k.read(k.letters))
		k.redelivered(1)
	})
}

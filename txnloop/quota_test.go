package txnloop_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

// producePadded writes the next n numbers as records of 1 kB, in batches of 16 kB.
func (k *kit) producePadded(n int) {
	k.Helper()
	cl := k.kgo(kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerBatchMaxBytes(16<<10))
	recs := make([]*kgo.Record, n)
	for i := range recs {
		recs[i] = &kgo.Record{Topic: k.in, Partition: int32(k.sent % k.partitions), Key: make([]byte, 1000), Value: fmt.Append(nil, k.sent)}
		k.sent++
	}
	require.NoError(k, cl.ProduceSync(k.Context(), recs...).FirstErr())
}

func TestFetchQuotaDropsNoRecords(t *testing.T) {
	for name, tt := range map[string]struct {
		rate, members int
		lock          string
	}{
		"short locks":                    {60_000, 1, "1000"},
		"default locks":                  {60_000, 1, "30000"},
		"members share the quota":        {60_000, 4, "1000"},
		"one fetch is more than a quota": {30_000, 1, "1000"},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{withClaims}, 2, func(k *kit) {
				k.config(map[string]string{"share.record.lock.duration.ms": tt.lock})
				k.producePadded(tt.rate / 25) // 40 seconds' worth
				k.embedded.SetFetchQuota("limited", tt.rate)
				p := k.process()
				p.nc = k.client(kgo.ClientID("limited"), kgo.WithLogger(&p.log))
				p.run(k.source(), k.mirror, txnloop.Members(tt.members), txnloop.DeadLetters(k.letters))
				for began := time.Now(); p.Stats().Records < int64(k.sent); k.pass(time.Second) {
					require.Less(k, time.Since(began), 10*time.Minute, "records are missing")
				}
				k.finished()
				require.NotEmpty(k, p.said("exceeded the client's quota"))
				require.Empty(k, p.said("loop failure"))
			})
		})
	}
}

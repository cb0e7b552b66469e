package e2e_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/child"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
)

const poisonKey = "1234"

// crashingService copies keys from a share group's input, and kills its process at the poison record.
func crashingService(args []string) error {
	seed, group, in, out, letters := args[0], args[1], args[2], args[3], args[4]
	nc, err := netclient.New(kgo.SeedBrokers(seed), kgo.ClientID(group), kgo.WithHooks(throttlePrinter{}))
	if err != nil {
		return err
	}
	copyKey := txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		if string(r.Key) == poisonKey {
			child.Die()
		}
		tx.Produce(ctx, &kgo.Record{Topic: out, Key: r.Key}, nil)
		return nil
	})
	source := txnloop.ShareGroup(group, []string{in}, shareconsumer.ClaimLog("claims-"+group))
	loop, err := txnloop.New(nc, source, copyKey, txnloop.DeadLetters(letters))
	if err != nil {
		return err
	}
	return loop.Run(context.Background())
}

type throttlePrinter struct{}

func (throttlePrinter) OnBrokerThrottle(kgo.BrokerMetadata, time.Duration, bool) {
	fmt.Fprintln(os.Stdout, "throttled")
}

// The group has Kafka's default delivery limit, the service has a fetch quota, and one record kills
// the process in each of its deliveries. A supervisor restarts it.
func TestEachInputHasOutputOrADeadLetterDespiteQuotaAndCrashes(t *testing.T) {
	t.Parallel()
	const records, size, quota = 1500, 500, 40_000
	kafkatest.Needs(t, kafkatest.GroupLimits)
	c, group := kafkatest.Shared(t, kafkatest.Latest()), kafkatest.UniqueID(t)
	in, out, letters := kafkatest.Topic(t, c, 1), kafkatest.Topic(t, c, 1), kafkatest.Topic(t, c, 1)
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	nc, err := netclient.New(c.Opts()...)
	require.NoError(t, err)
	defer nc.Close()
	require.NoError(t, shareconsumer.CreateClaimLog(ctx, nc, "claims-"+group, nil))
	require.NoError(t, shareconsumer.SetGroupConfig(ctx, nc, group, map[string]string{
		"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed", "share.record.lock.duration.ms": "5000",
	}))
	cl, err := kgo.NewClient(append(c.Opts(), kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerBatchMaxBytes(16<<10))...)
	require.NoError(t, err)
	defer cl.Close()
	altered, err := kadm.NewClient(cl).AlterClientQuotas(ctx, []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "client-id", Name: &group}}, Ops: []kadm.AlterClientQuotaOp{{Key: "consumer_byte_rate", Value: quota}},
	}})
	require.NoError(t, err)
	require.NoError(t, altered[0].Err)
	var input []*kgo.Record
	var want []string
	for i := range records {
		input, want = append(input, &kgo.Record{Topic: in, Key: fmt.Append(nil, i), Value: make([]byte, size)}), append(want, fmt.Sprint(i))
	}
	require.NoError(t, cl.ProduceSync(ctx, input...).FirstErr())

	running, stop := context.WithCancel(ctx)
	var printed bytes.Buffer
	kills, ended := 0, make(chan struct{})
	var serviceErr error
	go func() {
		defer close(ended)
		for killed := true; killed; {
			if killed, serviceErr = child.Run(running, &printed, c.Seeds()[0], group, in, out, letters); killed {
				kills++
			}
		}
	}()
	defer func() {
		stop()
		<-ended
	}()
	keys := func(topic string) (keys []string) {
		recs, err := readback.Visible(ctx, c.Opts(), topic)
		require.NoError(t, err)
		for _, r := range recs {
			keys = append(keys, string(r.Key))
		}
		return keys
	}
	for len(keys(out))+len(keys(letters)) < records {
		select {
		case <-ended:
			require.NoError(t, serviceErr)
		case <-time.After(time.Second):
		}
	}
	stop()
	<-ended

	dead := keys(letters)
	got := append(keys(out), dead...)
	require.Equal(t, slices.Sorted(slices.Values(want)), slices.Sorted(slices.Values(got)))
	require.Contains(t, dead, poisonKey)
	require.Positive(t, kills)
	throttles := strings.Count(printed.String(), "throttled")
	require.Positive(t, throttles)
	t.Logf("%d kills, %d throttled responses, %d dead letters", kills, throttles, len(dead))
}

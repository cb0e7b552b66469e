package state_test

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/state"
)

// afterFetch is a hook that runs after each response to a Fetch, and before the next request.
type afterFetch func()

func (f afterFetch) OnBrokerRead(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if kmsg.Key(key) == kmsg.Fetch {
		f()
	}
}

// Each response has room for one batch, and every partition gets a record between any two fetches.
func TestViewWithSmallFetchesOnKafka28ReadsAllPartitionsOnlyWithoutFetchSessions(t *testing.T) {
	spec := kafkatest.Latest()
	spec.Version = "2.8.2"
	c := kafkatest.Own(t, spec)
	t.Run("without sessions", func(t *testing.T) { require.Equal(t, 4, busyPartitionsRead(t, c, kgo.DisableFetchSessions())) })
	t.Run("with sessions", func(t *testing.T) { require.Less(t, busyPartitionsRead(t, c), 4) })
}

// busyPartitionsRead returns how many of four busy partitions a view has read after 40 fetches.
func busyPartitionsRead(t *testing.T, c *kafkatest.Cluster, opts ...kgo.Opt) int {
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	topic := kafkatest.Topic(t, c, 4)
	writer, err := kgo.NewClient(append(c.Opts(), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	require.NoError(t, err)
	defer writer.Close()
	var isLoaded atomic.Bool
	var fetches atomic.Int64
	enough := make(chan struct{})
	nc, err := netclient.New(append(c.Opts(), kgo.WithHooks(afterFetch(func() {
		if !isLoaded.Load() || ctx.Err() != nil {
			return
		}
		if fetches.Add(1) > 40 {
			select {
			case enough <- struct{}{}:
				<-ctx.Done() // so that the view reads nothing once the input has ended
			case <-ctx.Done():
			}
			return
		}
		var records []*kgo.Record
		for p := range int32(4) {
			records = append(records, &kgo.Record{Topic: topic, Partition: p, Key: []byte(strconv.Itoa(int(p))), Value: []byte("v")})
		}
		assert.NoError(t, writer.ProduceSync(ctx, records...).FirstErr())
	})))...)
	require.NoError(t, err)
	defer nc.Close()
	view, err := state.NewView(nc, topic, state.Bytes(), append(opts, kgo.FetchMaxBytes(1), kgo.FetchMaxWait(100*time.Millisecond))...)
	require.NoError(t, err)
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() { assert.NoError(t, view.Run(ctx)) })
	require.NoError(t, view.Sync(ctx))

	isLoaded.Store(true)
	select {
	case <-enough:
	case <-ctx.Done():
		require.FailNow(t, "the view has stopped fetching")
	}
	keys := 0
	require.NoError(t, view.Range(ctx, func([]byte, []byte) bool { keys++; return true }))
	return keys
}

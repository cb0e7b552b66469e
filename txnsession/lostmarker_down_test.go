package txnsession_test

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
)

// eachDowntime runs a test for outages that are shorter and longer than one attempt to check.
func eachDowntime(t *testing.T, version int16, test func(o *outage, down func())) {
	t.Helper()
	for d := 2 * time.Second; d < 30*time.Second; d += 3 * time.Second {
		t.Run(d.String(), func(t *testing.T) {
			inOutage(t, outageSetup{user: documented, txnVersion: version}, func(o *outage) {
				test(o, func() {
					if err := o.cluster.KillNode(0); err != nil {
						o.Error(err)
					}
					time.AfterFunc(d, func() { _ = o.cluster.RestartNode(0) }) // the test would time out otherwise
				})
			})
		})
	}
}

// beforeInitRetry is a hook.
type beforeInitRetry func()

func (f beforeInitRetry) OnRetry(r netclient.Retry) {
	if r.Key == int16(kmsg.InitProducerID) {
		f()
	}
}

// The first InitProducerId aborts the predecessor's transaction, and its retry erases that outcome.
func TestTakeoverLearnsItsAbortDespiteAnOutage(t *testing.T) {
	t.Parallel()
	eachDowntime(t, 2, func(o *outage, down func()) {
		old := o.producer()
		o.begin(old, "first", 10)
		kill(old)
		restore := o.takeTopicOffline("out")
		p := o.producerOf(o.process(netclient.WithHooks(beforeInitRetry(sync.OnceFunc(down)))), "g/id")
		restore()
		o.begin(p, "second", 20)
		o.requireOwnOutcomes(p, firstAborts)
	})
}

// Both partitions are admitted before the outage is noticed, and neither is added.
func TestFailedAdditionKeepsLostCommitsDespiteAnOutage(t *testing.T) {
	t.Parallel()
	eachDowntime(t, 0, func(o *outage, down func()) {
		p := o.connected()
		o.begin(p, "first", 10)
		require.NoError(o, p.ProduceSync(o.ctx(), &kgo.Record{Topic: "out", Partition: 1, Value: []byte("other")}).FirstErr())
		restore := o.takeOffline()
		restoreOther, err := o.cluster.TakeOffline("out", 1)
		require.NoError(o, err)
		o.commit(p)
		restore()
		restoreOther()
		require.NoError(o, p.Begin(o.ctx()))
		down()
		require.Error(o, p.ProduceSync(o.ctx(), &kgo.Record{Topic: "out"}, &kgo.Record{Topic: "out", Partition: 1}).FirstErr())
		o.abort(p)
		bubble.Pass(time.Minute)
		o.requireSettled(10, "first", "other")
	})
}

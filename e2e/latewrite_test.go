package e2e_test

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txnsession"
)

// The broker and the client are set up like those of Kafka 3.3, which accepts any write with the partition's last epoch.
func TestDelayedWriteOfAnAbortedTransactionStaysInvisibleOnOldKafka(t *testing.T) {
	kafkatest.Needs(t, kafkatest.DescribeTransactions)
	spec := kafkatest.TV0()
	spec.Overrides = "transaction.partition.verification.enable=false"
	c := kafkatest.Own(t, spec)
	for name, abort := range map[string]func(*txnsession.Session, context.Context) error{
		"Abort": (*txnsession.Session).Abort,
		"Close": (*txnsession.Session).Close,
	} {
		t.Run(name, func(t *testing.T) {
			k := &kit{testkit.On(t, c, 1)}
			nc := k.Client(kgo.MaxVersions(kversion.V3_3_0()))
			s := k.ready(nc)
			p := k.producer(s, kgo.ProducerLinger(0))
			k.open(s, p, "aborted")
			late := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: faultnet.Any, Action: faultnet.CutLate, Times: 1})
			retries := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: faultnet.Any, Action: faultnet.CutBefore, Times: faultnet.Forever})
			p.Produce(k.Ctx(), record(0, "late"), nil)
			require.NoError(t, retries.WaitHits(k.Ctx(), 1))
			require.NoError(t, abort(s, k.Ctx()))
			retries.Remove()
			k.AwaitMarkers()

			late.Release()
			require.NoError(t, k.Net.Wait(k.Ctx(), func(log []faultnet.Request) bool {
				return slices.ContainsFunc(log, func(r faultnet.Request) bool { return r.Action == faultnet.CutLate && r.Served })
			}))
			if s.State() == txnsession.StateClosed {
				s = k.Session(nc, s.TransactionalID())
				require.NoError(t, s.Initialize(k.Ctx()))
				p = k.producer(s)
			}
			k.open(s, p, "next")
			require.NoError(t, s.Commit(k.Ctx()))
			require.Equal(t, []string{"next"}, testkit.Values(k.Committed()))
		})
	}
}

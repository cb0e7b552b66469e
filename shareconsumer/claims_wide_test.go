package shareconsumer_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// wideKit is a member that has committed twice. Node n leads partition n of its output. Node 0 is also the
// coordinator, and the last node leads the claim log.
type wideKit struct {
	*claimKit

	c    *shareconsumer.Consumer
	s    *txnsession.Session
	p    *producer.Producer
	held []*shareconsumer.Record
}

func withWideOutput(t *testing.T, brokers int32, test func(*wideKit)) {
	t.Helper()
	embedded(t, func(plain *kit) {
		k := &wideKit{claimKit: withClaimLog(plain)}
		for n := range brokers {
			require.NoError(k, k.emb.MoveLeader("out", n, n))
		}
		require.NoError(k, k.emb.MoveLeader(k.log, 0, brokers-1))
		require.NoError(k, k.emb.MoveCoordinator("id", 0))
		k.takeID()
		k.c = k.consumer(shareconsumer.ClaimLog(k.log))
		k.write("0", "1", "2", "3")
		k.held = k.poll(k.c, 4)
		for range 2 {
			k.output(brokers)
			k.commit()
		}
		time.Sleep(500 * time.Millisecond) // the bubble's clock
		k.Net.Reset()
		test(k)
	}, txntest.NumBrokers(int(brokers)), txntest.SeedTopics(brokers, "out"))
}

// takeID replaces the client, session and producer.
func (k *wideKit) takeID() {
	k.nc = k.Client(netclient.RepairLostMarkers(true))
	k.s = k.session("id")
	var err error
	k.p, err = producer.New(k.s, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(k, err)
}

// output begins a transaction and waits until the first partitions are written, as a loop or sink does.
func (k *wideKit) output(leaders int32) {
	require.NoError(k, k.s.Begin(k.Ctx()))
	var rs []*kgo.Record
	for n := range leaders {
		rs = append(rs, &kgo.Record{Topic: "out", Partition: n})
	}
	require.NoError(k, k.p.ProduceSync(k.Ctx(), rs...).FirstErr())
}

func (k *wideKit) commit() {
	k.stage(k.c, k.s, k.held[0])
	k.held = k.held[1:]
	require.NoError(k, k.s.Commit(k.Ctx()))
}

// logRegistered reports, for each AddPartitionsToTxn, whether it includes the claim log.
func (k *wideKit) logRegistered() (all []bool) {
	isLog := func(t kmsg.AddPartitionsToTxnRequestTopic) bool { return t.Topic == k.log }
	for _, r := range k.Net.Log() {
		if r.Key == int16(kmsg.AddPartitionsToTxn) {
			req, err := r.Decode()
			require.NoError(k, err)
			all = append(all, slices.ContainsFunc(req.(*kmsg.AddPartitionsToTxnRequest).Topics, isLog))
		}
	}
	return all
}

func TestClaimLogIsRegisteredWithWideOutputOnly(t *testing.T) {
	t.Parallel()
	const trip = 10 * time.Millisecond
	for _, test := range []struct {
		brokers, leaders int32
		registered       []bool
		trips            int // the registration, the output, the claim and EndTxn
	}{{3, 1, nil, 3}, {3, 3, []bool{true}, 4}, {12, 12, []bool{true}, 4}} {
		t.Run(fmt.Sprint(test.leaders, " leaders"), func(t *testing.T) {
			withWideOutput(t, test.brokers, func(k *wideKit) {
				k.Net.Inject(faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay, Delay: trip})
				began := time.Now()
				k.output(test.leaders)
				k.commit()
				require.EqualValues(k, test.trips, time.Since(began)/trip)
				require.Equal(k, test.registered, k.logRegistered())
			})
		})
	}
}

func TestMarkerWithoutAClaimChangesNoOutcome(t *testing.T) {
	withWideOutput(t, 3, func(k *wideKit) {
		k.inject(kmsg.ShareAcknowledge, faultnet.CutBefore, faultnet.Forever, 0)
		k.output(3)
		k.commit()
		for range 2 {
			k.output(3)
			require.NoError(k, k.s.Abort(k.Ctx()))
		}
		require.Equal(k, []bool{true, true, false}, k.logRegistered(), "a claim is expected only after a claim")
		k.output(3)
		k.commit()
		_ = k.c.Close(k.Within(time.Second)) // its acknowledgements are lost

		k.Net.Reset()
		successor, _ := k.member("b")
		b, err := successor.Poll(k.Ctx(), 4)
		require.NoError(k, err)
		require.Empty(k, b.Records)
		require.NotEmpty(k, b.Skipped)
	})
}

// The marker of the next transaction would decide the claim that is still open.
func TestClaimLogWithALostMarkerIsNotRegistered(t *testing.T) {
	t.Parallel()
	for _, isSuccessor := range []bool{false, true} {
		t.Run(fmt.Sprint("by a successor: ", isSuccessor), func(t *testing.T) {
			withWideOutput(t, 3, func(k *wideKit) {
				k.output(3)
				k.stage(k.c, k.s, k.held[0])
				var restore func()
				outage := acknowledger(func(context.Context) (err error) {
					restore, err = k.emb.TakeOffline(k.log, 0)
					return err
				})
				_, err := k.s.Enlist(&outage, txnsession.PhaseVerify)
				require.NoError(k, err)
				require.NoError(k, k.s.Commit(k.Ctx()))
				if isSuccessor {
					k.nc.Close()
					k.takeID()
					w, err := writer.For(k.s, nil)
					require.NoError(k, err)
					w.Expect(k.log)
				}
				require.NoError(k, k.s.Begin(k.Ctx())) // which cannot repair the marker yet
				restore()
				<-door.Of(k.nc).RefreshTopics(k.log, "out")

				k.Net.Reset()
				require.NoError(k, k.p.ProduceSync(k.Ctx(), &kgo.Record{Topic: "out"}, &kgo.Record{Topic: "out", Partition: 1}).FirstErr())
				require.Equal(k, []bool{false}, k.logRegistered())
			})
		})
	}
}

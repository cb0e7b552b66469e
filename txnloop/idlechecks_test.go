package txnloop_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txntest"
)

func TestIdleLoopTransfersLittle(t *testing.T) {
	on(t, []setup{cooperative}, 1000, func(k *kit) {
		const period = 5 * time.Minute
		p, meter := k.meteredProcess()
		p.run(k.source(), k.mirror).awaitPartitions(k.partitions)
		k.pass(30 * time.Second)
		for key := range meter {
			meter[key].Store(0)
		}
		k.pass(period)
		var total int64
		for key := range meter {
			if perDay := meter[key].Load() * int64(24*time.Hour/period); perDay > 0 {
				k.Logf("%s: %d MB a day", kmsg.NameForKey(int16(key)), perDay/1e6)
				total += perDay
			}
		}
		k.Logf("total: %d MB a day", total/1e6)
		require.Less(k, total, int64(400e6))
		require.Empty(k, p.failures)
	})
}

// whenIdle runs a test once the loop has stopped listing offsets, at several points between two checks.
// Each partition is alone on its broker, except for 0 and 2.
func whenIdle(t *testing.T, test func(*kit, *process)) {
	var setups []setup
	for i := range 3 {
		setups = append(setups, setup{name: fmt.Sprint(i), cluster: []txntest.Opt{txntest.NumBrokers(2)}})
	}
	on(t, setups, 3, func(k *kit) {
		for i := range int32(k.partitions) {
			require.NoError(k, k.embedded.MoveLeader(k.in, i, i%2))
		}
		p := k.run(k.mirror)
		p.awaitPartitions(k.partitions)
		k.pass(20 * time.Second)
		listed := p.net.Requests(int16(kmsg.ListOffsets))
		k.pass(10*time.Second + time.Duration(k.name[0]-'0')*1300*time.Millisecond)
		require.Equal(k, listed, p.net.Requests(int16(kmsg.ListOffsets)), "the loop is idle")
		test(k, p)
	})
}

func TestIdleLoopReportsProblemsPromptly(t *testing.T) {
	failFetches := func(k *kit, p *process, f faultnet.Fault) {
		f.Key, f.Times = int16(kmsg.Fetch), faultnet.Forever
		require.NoError(k, p.net.Inject(f).WaitHits(k.Context(), 1))
		k.produce(1)
	}
	for name, c := range map[string]struct {
		cause func(*kit, *process)
		want  string
	}{
		"the cluster is lost": {func(_ *kit, p *process) { p.net.BlackholeAll() }, "no broker responds"},
		"one broker's fetches hang": {func(k *kit, p *process) {
			failFetches(k, p, faultnet.Fault{Node: 0, Action: faultnet.DelayRequest})
		}, "fetches return nothing"},
		"fetches fail as a whole": {func(k *kit, p *process) {
			failFetches(k, p, faultnet.Fault{Node: 0, Action: faultnet.Answer, Delay: 50 * time.Millisecond, Edit: func(_ kmsg.Request, resp kmsg.Response) {
				fetched := resp.(*kmsg.FetchResponse)
				fetched.ErrorCode, fetched.Topics = kerr.FetchSessionIDNotFound.Code, nil
			}, Code: kerr.FetchSessionIDNotFound.Code})
		}, "fetches return nothing"},
		"one partition is offline": {func(k *kit, _ *process) {
			restore, err := k.embedded.TakeOffline(k.in, 2)
			require.NoError(k, err)
			k.Cleanup(restore)
		}, "partition 2"},
		"the topic is deleted": {func(k *kit, _ *process) {
			_, err := k.admin.DeleteTopic(k.Context(), k.in)
			require.NoError(k, err)
		}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			whenIdle(t, func(k *kit, p *process) {
				c.cause(k, p)
				require.ErrorContains(k, p.requireReported().Err, c.want)
			})
		})
	}
}

func TestIdleLoopSeesAnOpenTransaction(t *testing.T) {
	whenIdle(t, func(k *kit, p *process) {
		upstream := k.kgo(kgo.TransactionalID("upstream"), kgo.TransactionTimeout(10*time.Minute))
		require.NoError(k, upstream.BeginTransaction())
		k.produceBy(upstream, 1)
		k.pass(5 * time.Second)
		require.EqualValues(k, 1, p.Status().Partitions[0].Lag)
		k.pass(37 * time.Second)
		require.ErrorContains(k, p.Status().Err, "a producer's open transaction")
	})
}

func TestLagOfAPausedIdleLoopIsCurrent(t *testing.T) {
	whenIdle(t, func(k *kit, p *process) {
		p.Pause()
		for lag := range int64(3) {
			k.produce(k.partitions)
			k.pass(5 * time.Second)
			require.Equal(k, lag+1, p.Status().Partitions[0].Lag)
			k.pass(30 * time.Second)
		}
	})
}

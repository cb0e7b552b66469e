package producer_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// TestChaos has transactions under random faults, cut short and repeated at random:
// what is committed is there once and in order, and nothing else. More seeds:
//
//	KTXN_SEEDS=50 go test -run TestChaos ./producer
func TestChaos(t *testing.T) {
	n := 1
	if v, err := strconv.Atoi(os.Getenv("KTXN_SEEDS")); err == nil {
		n = v
	}
	for seed := range n {
		for _, b := range testkit.Backends {
			t.Run(fmt.Sprintf("%s seed %d", b.Name, seed+1), func(t *testing.T) { chaos(t, uint64(seed+1), b) })
		}
	}
}

// chaosKit returns a kit, and a function that moves a partition's leader. That is nil on a real Kafka.
//
// Under TV2, kfake needs the corrections of txntest. Unlike Kafka, it begins a transaction for a late Produce that it
// rejects, and the session then takes that transaction for a successor's. See TestKfakeBeginsTransactionsForZombies.
func chaosKit(t *testing.T, b testkit.Backend) (k *kit, moveLeader func(topic string, partition, node int32) error) {
	t.Helper()
	if b == testkit.Embedded {
		cluster := txntest.NewCluster(t, txntest.NumBrokers(3), txntest.SeedTopics(parts, "t"))
		return kitOn(testkit.New(t, cluster.ListenAddrs(), "t")), cluster.MoveLeader
	}
	k = newKit(t, b)
	if k.Fake == nil {
		return k, nil
	}
	return k, k.Fake.MoveTopicPartition
}

func chaos(t *testing.T, seed uint64, b testkit.Backend) {
	rng := rand.New(rand.NewPCG(seed, 7))
	k, moveLeader := chaosKit(t, b)
	s, p := k.start(kgo.ProducerBatchMaxBytes(1024))
	stop := make(chan struct{})
	stopped := make(chan struct{})
	fr := rand.New(rand.NewPCG(seed, 8))
	go func() {
		defer close(stopped)
		var last *faultnet.Injection
		for {
			select {
			case <-stop:
				return
			case <-time.After(time.Duration(fr.IntN(4)) * time.Millisecond):
			}
			key := []kmsg.Key{kmsg.Produce, kmsg.Produce, kmsg.Produce, kmsg.EndTxn, kmsg.AddPartitionsToTxn}[fr.IntN(5)]
			f := faultnet.Fault{Key: int16(key), Node: faultnet.Any, Skip: fr.IntN(3), Times: 1 + fr.IntN(2)}
			switch fr.IntN(9) {
			case 0:
				f.Action = faultnet.Refuse
			case 1:
				f.Action = faultnet.CutBefore
			case 2:
				f.Action = faultnet.CutAfter
			case 3:
				f.Action, f.Delay = faultnet.CutLate, time.Duration(1+fr.IntN(40))*time.Millisecond
			case 4:
				f.Action = faultnet.Duplicate
			case 5:
				f.Action, f.Delay = faultnet.Delay, time.Duration(1+fr.IntN(40))*time.Millisecond
			case 6:
				f.Action, f.Code = faultnet.Answer, kerr.NotLeaderForPartition.Code
				if key != kmsg.Produce {
					f.Code = kerr.NotCoordinator.Code
				}
			case 7:
				f.Action, f.Code = faultnet.AnswerAfter, kerr.RequestTimedOut.Code
			case 8:
				if moveLeader == nil {
					continue
				}
				_ = moveLeader(k.Topic, int32(fr.IntN(parts)), int32(fr.IntN(3)))
				continue
			}
			if last != nil {
				last.Remove()
			}
			last = k.Net.Inject(f)
			<-time.After(time.Duration(fr.IntN(6)) * time.Millisecond) // how long the fault is there
			if fr.IntN(2) == 0 {
				last.Remove()
				<-time.After(time.Duration(fr.IntN(20)) * time.Millisecond) // and how long none is
			}
		}
	}()
	want := make([][]string, parts)
	for round := range 40 {
		if s.State() != txnsession.StateReady {
			require.NoError(t, s.Initialize(k.Ctx()))
		}
		require.NoError(t, s.Begin(k.Ctx()))
		var out promised
		add := make([][]string, parts)
		n := 50 + rng.IntN(400)
		for i, v := range numbered(fmt.Sprintf("r%d-", round), n) {
			part := i % parts
			if rng.IntN(3) == 0 {
				part = 0
			}
			p.Produce(context.Background(), k.rec(part, v), out.promise)
			add[part] = append(add[part], v)
			if rng.IntN(200) == 0 {
				<-time.After(time.Duration(rng.IntN(10)) * time.Millisecond) // batches are to differ
			}
		}
		if rng.IntN(3) == 0 {
			if rng.IntN(3) == 0 {
				ctx, cancel := context.WithTimeout(context.Background(), time.Duration(rng.IntN(3000))*time.Microsecond)
				_ = p.ProduceSync(ctx, k.rec(1, "cut"), k.rec(2, "cut"))
				cancel()
			}
			for {
				ctx, cancel := context.WithTimeout(context.Background(), time.Duration(rng.IntN(20000))*time.Microsecond)
				if rng.IntN(3) == 0 {
					ctx = k.Ctx()
				}
				err := s.Abort(ctx)
				cancel()
				if err == nil {
					break
				}
				require.Contains(t, []txnsession.State{txnsession.StateInTransaction, txnsession.StateAbortableError, txnsession.StateAborting}, s.State(), err)
			}
			require.Eventually(t, func() bool { return p.BufferedProduceRecords() == 0 }, 10*time.Second, time.Millisecond)
			require.Len(t, out.errs, n)
			continue
		}
		var err error
		for {
			ctx, cancel := context.WithTimeout(context.Background(), time.Duration(rng.IntN(20000))*time.Microsecond)
			if rng.IntN(3) == 0 {
				ctx = k.Ctx()
			}
			err = s.Commit(ctx)
			cancel()
			if err == nil || s.State() != txnsession.StateInTransaction && s.State() != txnsession.StateCommitting {
				break
			}
			require.True(t, txnsession.NeverSent(err) || txnsession.IsOutcomeUnknown(err), err)
			require.NotEqual(t, txnsession.NeverSent(err), txnsession.IsOutcomeUnknown(err), err)
		}
		require.NoError(t, err)
		out.require(t, n, nil)
		for i := range want {
			want[i] = append(want[i], add[i]...)
		}
	}
	close(stop)
	<-stopped
	require.Equal(t, want, k.committed())
}

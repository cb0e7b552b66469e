package txnsession_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/heartbeat"
	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/child"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// visibleAfter waits until a read_committed consumer sees a record, and returns how long
// that took. The record is written now.
func (k *kit) visibleAfter(value string, atMost time.Duration) time.Duration {
	k.Helper()
	k.produceOutside(topic, 0, value)
	reader := k.kgo(kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	began := time.Now()
	ctx, cancel := context.WithTimeout(k.Context(), atMost)
	defer cancel()
	for ctx.Err() == nil {
		if values := testkit.Values(reader.PollFetches(ctx).Records()); len(values) > 0 {
			require.Equal(k, []string{value}, values)
			return time.Since(began)
		}
	}
	return atMost
}

// A writer that dies holds up the readers behind its transaction for the session timeout,
// and not for the transaction timeout.
func TestKilledWriterIsAbortedWithinTheSessionTimeout(t *testing.T) {
	for death, kill := range map[string]func(*faultnet.Net){
		"its connections are cut": (*faultnet.Net).DownAll,
		"its network is silent":   (*faultnet.Net).BlackholeAll,
	} {
		for _, version := range []int16{2, 0} {
			t.Run(fmt.Sprintf("%s, transaction.version %d", death, version), func(t *testing.T) {
				withHeartbeats(t, func(t *testing.T, k *kit) {
					s, _ := k.open("id", "torn", heartbeats...)
					time.Sleep(10 * sessionTimeout) // the bubble's clock
					require.Equal(t, "Ongoing", k.describe("id").State, "the writer lives")

					kill(k.Net)
					after := k.visibleAfter("behind it", transactionTimeout)
					require.LessOrEqual(t, after, sessionTimeout+time.Second)
					require.Greater(t, after, sessionTimeout/2, "heartbeats are missed: the end of the connection alone does not count")

					// The dead writer can do no harm when it wakes up.
					time.Sleep(sessionTimeout) // the bubble's clock
					require.ErrorIs(t, s.Err(), heartbeat.ErrDeadline)
					k.Net.UpAll()
					k.Net.HealAll()
					err := s.Commit(k.Ctx())
					require.True(t, txnsession.IsNotCommitted(err) && txnsession.IsAbortable(err), "%v", err)
					k.commitNext(k.takeOver("id"), "again")
					require.ElementsMatch(t, []string{"behind it", "again"}, k.committed())
				}, txntest.TransactionVersion(version), txntest.SeedTopics(1))
			})
		}
	}
}

// Without a session timeout, the same death holds the readers up for the whole transaction
// timeout.
func TestKilledWriterWithoutASessionTimeout(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		k.open("id", "torn", txnsession.TransactionTimeout(transactionTimeout))
		k.Net.DownAll()
		after := k.visibleAfter("behind it", transactionTimeout+time.Minute)
		require.InDelta(t, transactionTimeout, after, float64(time.Second))
		require.Zero(t, k.cluster.Requests(wire.TxnHeartbeatKey))
	})
}

// The same with a process of its own, which dies as by kill -9.
func TestKilledProcess(t *testing.T) {
	onRealClock(t, "the child process connects over TCP", func(t *testing.T, k *kit) {
		killed, err := child.Run(k.Ctx(), new(bytes.Buffer), strings.Join(k.Seeds, ","))
		require.NoError(t, err)
		require.True(t, killed)
		k.produceOutside(topic, 0, "behind it")
		k.cluster.Advance(childSessionTimeout / 2)
		require.Equal(t, "Ongoing", k.describe("id").State)
		k.cluster.Advance(childSessionTimeout / 2)
		require.Equal(t, []string{"behind it"}, k.committed())
	}, txntest.KIP1309())
}

// childSessionTimeout is so long that the cluster's clock, and not the machine's speed,
// decides.
const childSessionTimeout = 2 * time.Minute

// childMain is the process that dies in a transaction, on the cluster at args[0].
func childMain(args []string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	nc, err := netclient.New(kgo.SeedBrokers(strings.Split(args[0], ",")...))
	if err != nil {
		return err
	}
	s, err := txnsession.New(nc, "id", txnsession.TransactionTimeout(transactionTimeout),
		txnsession.TransactionSessionTimeout(childSessionTimeout), txnsession.RequireHeartbeat())
	if err != nil {
		return err
	}
	p, err := producer.New(s, kgo.DefaultProduceTopic(topic))
	if err != nil {
		return err
	}
	if err := errors.Join(s.Initialize(ctx), s.Begin(ctx), p.ProduceSync(ctx, kgo.StringRecord("torn")).FirstErr(), s.Heartbeat(ctx)); err != nil {
		return err
	}
	child.Die()
	return nil
}

// runChild is main for the process of TestKilledProcess. It does not return if all went well.
func runChild() {
	if err := childMain(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
}

// A handler that takes ten times the session timeout commits, wherever it spends the time.
func TestSlowHandlerCommits(t *testing.T) {
	slow := func() { time.Sleep(10 * sessionTimeout) } // the bubble's clock
	for name, handle := range map[string]func(*kit, *txnsession.Session, *rawWriter) error{
		"before the first record": func(_ *kit, _ *txnsession.Session, w *rawWriter) error {
			slow()
			return errors.Join(w.write(0, "a"), w.write(0, "b"))
		},
		"between records": func(_ *kit, _ *txnsession.Session, w *rawWriter) error {
			err := w.write(0, "a")
			slow()
			return errors.Join(err, w.write(0, "b"))
		},
		"prepared": func(k *kit, s *txnsession.Session, w *rawWriter) error {
			err := errors.Join(w.write(0, "a"), w.write(0, "b"))
			_, prepareErr := s.Prepare(k.Ctx())
			slow()
			return errors.Join(err, prepareErr)
		},
		"two transactions": func(k *kit, s *txnsession.Session, w *rawWriter) error {
			err := w.write(0, "a")
			slow()
			err = errors.Join(err, s.Commit(k.Ctx()), s.Begin(k.Ctx()), w.write(0, "b"))
			slow()
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				rec := k.record()
				s := k.begun("id", heartbeats...)
				require.NoError(t, handle(k, s, k.writer(s)))
				require.NoError(t, s.Commit(k.Ctx()))
				require.GreaterOrEqual(t, k.cluster.Requests(wire.TxnHeartbeatKey), 20, "two or three in each session timeout")
				require.Equal(t, []string{"a", "b"}, k.committed())
				require.Empty(t, rec.misses)
			})
		})
	}
}

// Heartbeats keep the transaction open: the same handler does not commit if only they are
// lost.
func TestSlowHandlerWithoutHeartbeats(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "a", heartbeats...)
		k.inject(wire.TxnHeartbeatKey, faultnet.CutBefore, forever, 0)
		time.Sleep(10 * sessionTimeout) // the bubble's clock
		err := s.Commit(k.Ctx())
		require.True(t, txnsession.IsNotCommitted(err), "%v", err)
		require.ErrorIs(t, err, heartbeat.ErrDeadline)
		require.NoError(t, s.Abort(k.Ctx()))
		k.commitNext(s, "b")
		require.Equal(t, []string{"b"}, k.committed())
	})
}

// The same with a share consumer in the transaction. Its records stay locked, or their locks
// are renewed, for as long as the handler takes.
func TestSlowHandlerOfAShareGroupCommits(t *testing.T) {
	const slow = 10 * sessionTimeout
	for name, c := range map[string]struct {
		lock time.Duration
		mode txntest.LockMode
		opts []shareconsumer.Opt
	}{
		"long locks":                      {2 * slow, txntest.LocksExpire, nil},
		"renewed locks":                   {slow / 4, txntest.LocksExpire, []shareconsumer.Opt{shareconsumer.AutoRenew()}},
		"renewed locks, held once staged": {slow / 4, txntest.LocksHeld, []shareconsumer.Opt{shareconsumer.AutoRenew()}},
	} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				require.NoError(t, shareconsumer.SetGroupConfig(k.Ctx(), k.nc, "g", map[string]string{
					"share.auto.offset.reset": "earliest", "share.record.lock.duration.ms": fmt.Sprint(c.lock.Milliseconds()),
				}))
				consumer, err := shareconsumer.New(k.nc, "g", append(c.opts, shareconsumer.Topics("in"))...)
				require.NoError(t, err)
				defer consumer.Close(context.Background())
				next := func(value string) []*shareconsumer.Record {
					k.produceOutside("in", 0, value)
					batch, err := consumer.Poll(k.Ctx(), 10)
					require.NoError(t, err)
					require.Len(t, batch.Records, 1, "acknowledged records are not redelivered")
					require.Equal(t, value, string(batch.Records[0].Value))
					return batch.Records
				}
				order := next("order")
				s, _ := k.open("id", "bill", heartbeats...)
				time.Sleep(slow) // the bubble's clock
				require.NoError(t, consumer.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(order...)...))
				require.NoError(t, s.Commit(k.Ctx()))
				require.Equal(t, []string{"bill"}, k.committed())
				next("another order")
			}, txntest.KIP1289(c.mode), txntest.SeedTopics(1, "in"))
		})
	}
}

// A prepared transaction that another process holds stays open for as long as that sends
// heartbeats.
func TestHeartbeatsOfAResumedSession(t *testing.T) {
	for _, sent := range []bool{true, false} {
		t.Run(fmt.Sprintf("sent: %v", sent), func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				s, _ := k.open("id", "prepared", heartbeats...)
				stored, err := s.Prepare(k.Ctx())
				require.NoError(t, err)
				k.Net.DownAll() // the writer is gone

				holder := k.holder(faultnet.New(faultnet.WithDialer(testkit.DialerOf(t, k.cluster.Opts()))), stored)
				for range 20 {
					time.Sleep(sessionTimeout / 2) // the bubble's clock
					if sent {
						require.NoError(t, holder.Heartbeat(k.Ctx()))
					}
				}
				err = holder.Commit(k.Ctx())
				if sent {
					require.NoError(t, err)
					require.Equal(t, []string{"prepared"}, k.committed())
				} else {
					require.True(t, txnsession.IsNotCommitted(err), "%v", err)
					require.Empty(t, k.committed())
				}
			})
		})
	}
}

// holder resumes a transaction on a network of its own.
func (k *kit) holder(net *faultnet.Net, p txnsession.PreparedTxn) *txnsession.Session {
	k.Helper()
	k.Cleanup(net.Close)
	k.nc = k.client(kgo.Dialer(net.Dial))
	return k.resume(p)
}

// A silent broker that has no part in the transaction does not hold up the heartbeats.
func TestHeartbeatsDespiteASilentBroker(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		require.NoError(t, k.cluster.MoveCoordinator("id", 0))
		s, _ := k.open("id", "prepared", heartbeats...)
		stored, err := s.Prepare(k.Ctx())
		require.NoError(t, err)
		k.Net.DownAll() // the writer is gone

		net := faultnet.New(faultnet.WithDialer(testkit.DialerOf(t, k.cluster.Opts())))
		holder := k.holder(net, stored)
		require.NoError(t, holder.Heartbeat(k.Ctx()))
		addr, ok := net.Addr(1)
		require.True(t, ok)
		net.Blackhole(addr)
		for range 20 {
			time.Sleep(sessionTimeout / 3) // the bubble's clock
			require.NoError(t, holder.Heartbeat(k.Within(sessionTimeout/3)))
		}
		require.NoError(t, holder.Commit(k.Ctx()))
		require.Equal(t, []string{"prepared"}, k.committed())
	}, txntest.NumBrokers(2))
}

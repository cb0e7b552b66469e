package outbox

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

type sendFunc func(*sender, context.Context, progress, []row) (progress, error)

var sendFuncs = map[string]sendFunc{"send": (*sender).send, "sift": (*sender).sift}

// senderKit is a sender that has committed a batch. Node n leads partition n of "t". Node 0 is also the
// coordinator and leads the receipts, and the last node leads "other".
type senderKit struct {
	*testkit.Kit

	cluster *txntest.Cluster
	relay   *Relay
	sender  *sender
	at      progress
	lastID  int64
}

func withSender(t *testing.T, name string, brokers int32, test func(*senderKit)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(int(brokers)), txntest.SeedTopics(brokers, "t"), txntest.SeedTopics(1, "relay", "other"))
			for n := range brokers {
				require.NoError(t, c.MoveLeader("t", n, n))
			}
			require.NoError(t, c.MoveLeader("relay", 0, 0))
			require.NoError(t, c.MoveLeader("other", 0, brokers-1))
			require.NoError(t, c.MoveCoordinator("relay", 0))
			k := &senderKit{Kit: testkit.New(t, c.ListenAddrs(), "t"), cluster: c, at: progress{box: "box"}}
			k.Dial = testkit.DialerOf(t, c.Opts())
			k.NewNet()
			cfg, err := readRelayOpts([]RelayOpt{ProducerOpts(kgo.RecordPartitioner(kgo.ManualPartitioner()))})
			require.NoError(t, err)
			k.relay = &Relay{name: "relay", cfg: cfg, nc: k.Client(netclient.RepairLostMarkers(true))}
			k.start()
			require.NoError(t, k.send((*sender).send, append(k.rows("t", brokers), k.rows("other", 1)...)))
			time.Sleep(500 * time.Millisecond) // the bubble's clock
			k.Net.Reset()
			test(k)
		})
	})
}

func (k *senderKit) start() (offset int64) {
	var err error
	k.sender, err = k.relay.newSender()
	require.NoError(k, err)
	k.Cleanup(k.sender.close)
	offset, err = k.sender.start(k.Ctx(), nil)
	require.NoError(k, err)
	return offset
}

// rows returns one row for each of a topic's first partitions.
func (k *senderKit) rows(topic string, partitions int32) (rows []row) {
	for n := range partitions {
		k.lastID++
		rows = append(rows, row{rowID: rowID{id: k.lastID}, topic: topic, record: kgo.Record{Topic: topic, Partition: n, Key: fmt.Append(nil, k.lastID)}})
	}
	return rows
}

func (k *senderKit) send(send sendFunc, rows []row) error {
	next, err := send(k.sender, k.Within(20*time.Second), k.at, rows)
	if err == nil {
		k.at = next
	}
	return err
}

// registrations returns how many partitions of each topic were in each AddPartitionsToTxn.
func (k *senderKit) registrations() (all []map[string]int) {
	for _, r := range k.Net.Log() {
		if r.Key != int16(kmsg.AddPartitionsToTxn) {
			continue
		}
		req, err := r.Decode()
		require.NoError(k, err)
		topics := make(map[string]int)
		for _, topic := range req.(*kmsg.AddPartitionsToTxnRequest).Topics {
			topics[topic.Topic] = len(topic.Partitions)
		}
		all = append(all, topics)
	}
	return all
}

// recoverFrom replaces the sender, and returns the rows of the receipts after stored.
func (k *senderKit) recoverFrom(stored progress) []rowID {
	k.sender.close()
	start := k.start()
	synctest.Wait()
	receipts, err := query.TakeSnapshot(k.Ctx(), door.Of(k.relay.nc), "relay")
	require.NoError(k, err)
	sequence := receiptSequence{at: stored}
	for offset := stored.position; offset <= start; {
		var records []*kgo.Record
		records, offset, err = receipts.Fetch(k.Ctx(), 0, offset)
		require.NoError(k, err)
		for _, r := range records {
			require.NoError(k, sequence.add(r, start))
		}
	}
	require.True(k, sequence.isAnchored)
	return sequence.rows
}

func TestRoundTripsOfABatch(t *testing.T) {
	const trip = 10 * time.Millisecond
	// The registration if there are several leaders, Produce and EndTxn. A sifted batch's receipt follows its rows.
	for name, byBrokers := range map[string]map[int32]time.Duration{"send": {1: 2, 3: 3, 12: 3}, "sift": {1: 3, 3: 4, 12: 4}} {
		for brokers, want := range byBrokers {
			withSender(t, fmt.Sprint(name, " on ", brokers), brokers, func(k *senderKit) {
				k.Net.Inject(faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay, Delay: trip})
				began := time.Now()
				require.NoError(k, k.send(sendFuncs[name], k.rows("t", brokers)))
				require.Equal(k, want, time.Since(began)/trip)
			})
		}
	}
}

type slowPropagator struct{ Propagator }

func (slowPropagator) ExtractTrace(ctx context.Context, _ *kgo.Record) context.Context {
	time.Sleep(20 * time.Millisecond) // the bubble's clock
	return ctx
}

func TestSlowBatchAndItsReceiptShareOneRegistration(t *testing.T) {
	for name, send := range sendFuncs {
		withSender(t, name, 3, func(k *senderKit) {
			k.sender.propagator = slowPropagator{}
			require.NoError(k, k.send(send, k.rows("t", 3)))
			require.Equal(k, []map[string]int{{"t": 3, "relay": 1}}, k.registrations())
		})
	}
}

func TestSiftingOnSeveralBrokers(t *testing.T) {
	withSender(t, "rows for one leader are not registered", 3, func(k *senderKit) {
		require.NoError(k, k.send((*sender).sift, k.rows("other", 1)))
		require.Empty(k, k.registrations())
	})
	withSender(t, "a registered partition rejects its only row", 3, func(k *senderKit) {
		k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: 2, Action: faultnet.Answer, Code: kerr.InvalidRecord.Code})
		stored, rows := k.at, k.rows("t", 3)
		require.NoError(k, k.send((*sender).sift, rows))
		require.ErrorIs(k, rows[2].err, kerr.InvalidRecord)
		require.Equal(k, []rowID{rows[0].rowID, rows[1].rowID}, k.recoverFrom(stored))
	})
}

// A sifted batch that fails leaves a marker without a receipt.
func TestFailedTopicIsBlamedAloneAndRecoveryFindsNoReceipt(t *testing.T) {
	for name, send := range sendFuncs {
		fail := func(k *senderKit, topic string) error {
			stored := k.at
			err := k.send(send, append(k.rows("t", 2), k.rows(topic, 1)...))
			require.NotEmpty(k, k.registrations())
			require.Contains(k, k.registrations()[0], "relay")
			require.Empty(k, k.recoverFrom(stored))
			healthy := k.rows("t", 2)
			require.NoError(k, k.send(send, healthy))
			require.Equal(k, idsOf(healthy), k.recoverFrom(stored))
			return err
		}
		var failed *recordError
		withSender(t, name+" to a denied topic", 3, func(k *senderKit) {
			k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: 2, Action: faultnet.Answer, Code: kerr.TopicAuthorizationFailed.Code})
			require.ErrorAs(k, fail(k, "other"), &failed)
			require.Equal(k, "other", failed.topic)
		})
		withSender(t, name+" to a missing topic", 3, func(k *senderKit) {
			require.ErrorAs(k, fail(k, "missing"), &failed)
			require.Equal(k, "missing", failed.topic)
		})
		for _, pause := range []time.Duration{0, time.Second} {
			withSender(t, fmt.Sprint(name, " to a leaderless topic after ", pause), 3, func(k *senderKit) {
				_, err := k.cluster.TakeOffline("other", 0)
				require.NoError(k, err)
				time.Sleep(pause) // the bubble's clock
				var stalled *stalledError
				require.ErrorAs(k, fail(k, "other"), &stalled)
				require.Equal(k, []string{"other"}, stalled.topics)
			})
		}
	}
}

// restartWith replaces the sender with one that has further options.
func (k *senderKit) restartWith(opts ...kgo.ProducerOpt) {
	k.sender.close()
	ProducerOpts(opts...).apply(&k.relay.cfg)
	k.start()
}

// committedRows returns how many records a consumer reads from "t". The first batch has one for each broker.
func (k *senderKit) committedRows() int {
	records, err := k.cluster.ReadCommitted(k.Ctx(), "t")
	require.NoError(k, err)
	return len(records)
}

func TestBatchThatExceedsTheBufferIsSentDespiteManualFlushing(t *testing.T) {
	type wrapped struct{ kgo.ProducerOpt }
	for kind, option := range map[string]kgo.ProducerOpt{"plain": kgo.ManualFlushing(), "wrapped": wrapped{kgo.ManualFlushing()}} {
		for name, send := range sendFuncs {
			withSender(t, name+" with the "+kind+" option", 3, func(k *senderKit) {
				k.restartWith(option, kgo.MaxBufferedRecords(2))
				stored := k.at
				require.NoError(k, k.send(send, k.rows("t", 3)))
				require.Len(k, k.recoverFrom(stored), 3)
				require.Equal(k, 3+3, k.committedRows())
			})
		}
	}
}

func TestNoReceiptListsARowThatProduceRejected(t *testing.T) {
	withSender(t, "a batch fails", 3, func(k *senderKit) {
		stored := k.at
		require.NoError(k, k.sender.rows.Close(k.Ctx()))
		require.ErrorIs(k, k.send((*sender).send, k.rows("t", 3)), txnsession.ErrClosed)
		require.Empty(k, k.recoverFrom(stored))
	})
	withSender(t, "a sifted batch commits the other rows", 3, func(k *senderKit) {
		k.restartWith(kgo.MaxBufferedBytes(1000))
		stored := k.at
		rows := k.rows("t", 3)
		rows[1].record.Value = make([]byte, 2000)
		require.NoError(k, k.send((*sender).sift, rows))
		require.Equal(k, []rowID{rows[0].rowID, rows[2].rowID}, k.recoverFrom(stored))
		require.Equal(k, 3+2, k.committedRows())
	})
}

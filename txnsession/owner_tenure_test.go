package txnsession_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// The tests here that need a successor with another tag do not call t.Parallel, so that it gets the next one.

// requireTagged asserts that millis is a configured timeout less a tag.
func requireTagged(t *testing.T, configured time.Duration, millis int32) {
	t.Helper()
	tag := configured - time.Duration(millis)*time.Millisecond
	require.Positive(t, tag)
	require.LessOrEqual(t, tag, min(100*time.Millisecond, configured/20))
}

// hideTags has the coordinator report no timeout, so that only other evidence can show a successor.
func (k *kit) hideTags() {
	k.rewrite(kmsg.DescribeTransactions, forever, func(_ kmsg.Request, r kmsg.Response) {
		r.(*kmsg.DescribeTransactionsResponse).TransactionStates[0].TimeoutMillis = 0
	})
}

// takeOverWithSameTag is a successor that has drawn the tag of the ID's last InitProducerId.
func (k *kit) takeOverWithSameTag(id string) *txnsession.Session {
	k.Helper()
	tagged := time.Duration(k.describe(id).TimeoutMillis) * time.Millisecond
	return k.takeOver(id, txnsession.ForLoop(), txnsession.TransactionTimeout(tagged))
}

func TestTakeoversAndRenewalsHaveDifferentTags(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		for _, timeout := range []time.Duration{40 * time.Millisecond, time.Second, 15 * time.Minute} {
			takeovers := make(map[int32]bool)
			for range 60 {
				s := k.ready("id", txnsession.TransactionTimeout(timeout))
				takeover := k.describe("id").TimeoutMillis
				require.NoError(t, s.Initialize(k.Ctx()))
				renewal := k.describe("id").TimeoutMillis
				requireTagged(t, timeout, takeover)
				requireTagged(t, timeout, renewal)
				require.Equal(t, []int32{0, 1}, []int32{takeover % 2, renewal % 2})
				takeovers[takeover] = true
			}
			require.Len(t, takeovers, int(min(50, timeout.Milliseconds()/40)))
		}
	})
}

func TestLoopsAndTinyTimeoutsHaveNoTag(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		for millis, opts := range map[int32][]txnsession.Opt{
			60_000: {txnsession.ForLoop()}, 39: {txnsession.TransactionTimeout(39 * time.Millisecond)},
		} {
			s := k.ready("id", opts...)
			require.Equal(t, millis, k.describe("id").TimeoutMillis)
			require.NoError(t, s.Initialize(k.Ctx()))
			require.Equal(t, millis, k.describe("id").TimeoutMillis)
		}
	})
}

// A coordinator that restarts forgets the previous epoch, and so rejects the repeat of a renewal.
func TestLostRenewalAndARestartOfTheCoordinator(t *testing.T) {
	for _, c := range []struct {
		hasSuccessor bool
		fault        faultnet.Action
	}{{false, faultnet.CutAfter}, {true, faultnet.CutBefore}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			embedded(t, func(t *testing.T, k *kit) {
				p := k.pool(1)
				s := k.acquire(p)
				k.interruptInitialize(s, 0, c.fault)
				require.NoError(t, s.Close(k.Ctx())) // so a replacement has to know of the renewal
				var next *txnsession.Session
				if c.hasSuccessor {
					next = k.takeOverWithSameTag("p-0")
				}
				require.NoError(t, k.cluster.KillNode(0))
				require.NoError(t, k.cluster.RestartNode(0))
				p.Release(s)
				err := p.Do(k.Ctx(), k.producing("a"))
				if !c.hasSuccessor {
					require.NoError(t, err)
					return
				}
				require.True(t, txnsession.IsFenced(err), "%v", err)
				k.commitNext(next, "successor's")
			})
		})
	}
}

func TestTwoPhasePoolIsFencedIfARejectedRenewalMayBeItsOwn(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		p := k.pool(1, txnsession.TwoPhaseCommit())
		s := k.acquire(p)
		k.interruptInitialize(s, 0, faultnet.CutBefore)
		next := k.takeOver("p-0", txnsession.TwoPhaseCommit())
		p.Release(s)
		_, err := p.Acquire(k.Ctx())
		require.True(t, txnsession.IsFenced(err), "%v", err)
		k.commitNext(next, "successor's")
	}, txntest.KIP939())
}

// loseRegistration releases a session whose first registration has met fault, as the network went down.
func (k *kit) loseRegistration(p *txnsession.Pool, fault faultnet.Action) {
	k.Helper()
	cut := k.inject(kmsg.AddPartitionsToTxn, fault, 1, 0)
	s := k.acquire(p)
	require.NoError(k, s.Begin(k.Ctx()))
	require.Error(k, s.AddPartitions(k.until(cut, 1), map[string][]int32{k.Topic: {0}}))
	synctest.Wait() // for the broker to get it
	k.Net.DownAll()
	p.Release(s)
}

func TestPoolSurvivesTheTimeoutOfALostRegistration(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		p := k.pool(1)
		k.loseRegistration(p, faultnet.CutAfter)
		idleFor(90 * time.Second)
		require.Equal(t, "CompleteAbort", k.describe("p-0").State)
		k.Net.UpAll()
		require.NoError(t, p.Do(k.Ctx(), k.producing("a")))
	}, txntest.TransactionVersion(0))
}

// The registration has never arrived, so the takeover bumps the epoch only once.
func TestLostRegistrationDoesNotExplainASuccessorsAbort(t *testing.T) {
	for _, c := range []struct {
		after   time.Duration
		hasTags bool
	}{{0, true}, {30 * time.Second, true}, {30 * time.Second, false}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				p := k.pool(1)
				k.loseRegistration(p, faultnet.CutBefore)
				idleFor(c.after)
				elsewhere := start(dialing(t, k.Seeds, k.Dial), k.cluster)
				next := elsewhere.takeOverAndAbort("p-0")
				idleFor(90 * time.Second)
				if !c.hasTags {
					k.hideTags()
				}
				k.Net.UpAll()
				_, err := p.Acquire(k.Ctx())
				require.True(t, txnsession.IsFatal(err), "%v", err)
				require.Equal(t, c.hasTags, txnsession.IsFenced(err), "%v", err)
				require.ErrorIs(t, err, kerr.ProducerFenced)
				elsewhere.commitNext(next, "successor's")
			}, txntest.TransactionVersion(0))
		})
	}
}

// Such a successor ends its transactions without bumping the epoch, so the state looks like the end of the session's.
func TestOlderClientIsASuccessorUnderTV2(t *testing.T) {
	for _, end := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryAbort} {
		t.Run(fmt.Sprint("commits ", end), func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				zombie := k.begun("id")
				next := k.kgo(kgo.TransactionalID("id"), kgo.MaxVersions(kversion.V3_9_0()), kgo.DefaultProduceTopic(k.Topic))
				require.NoError(t, next.BeginTransaction())
				require.NoError(t, next.ProduceSync(k.Ctx(), kgo.StringRecord("successor's")).FirstErr())
				require.NoError(t, next.EndTransaction(k.Ctx(), end))
				require.Equal(t, zombie.ProducerEpoch()+1, k.describe("id").ProducerEpoch)
				err := k.sendOffsets(k.Ctx(), zombie)
				require.True(t, txnsession.IsFenced(err), "%v", err)
			})
		})
	}
}

func TestPoolIsFencedAfterAnOlderClientHasCommittedItsPreparedTransaction(t *testing.T) {
	for name, opts := range map[string][]txnsession.Opt{"plain": nil, "two-phase": {txnsession.TwoPhaseCommit()}} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				p := k.pool(1, opts...)
				s := k.acquireOpen(p, "prepared")
				prepared, err := s.Prepare(k.Ctx())
				require.NoError(t, err)
				k.commitAsOlderClient(prepared)
				k.denyRead()
				next := k.takeOver("p-0", opts...)
				p.Release(s)
				_, err = p.Acquire(k.Ctx())
				require.True(t, txnsession.IsFenced(err), "%v", err)
				k.commitNext(next, "successor's")
			}, txntest.KIP939())
		})
	}
}

// commitAsOlderClient commits in the protocol before TV2, which bumps no epoch.
func (k *kit) commitAsOlderClient(prepared txnsession.PreparedTxn) {
	k.Helper()
	req := kmsg.NewPtrEndTxnRequest()
	req.TransactionalID = prepared.TransactionalID
	req.ProducerID, req.ProducerEpoch = prepared.ProducerID, prepared.ProducerEpoch
	req.Commit = true
	resp, err := req.RequestWith(k.Ctx(), k.kgo(kgo.MaxVersions(kversion.V3_9_0())))
	require.NoError(k, err)
	require.Zero(k, resp.ErrorCode)
}

// Kafka aborts the open transaction at epoch 32767, and gives the successor a new producer ID with epoch 0. The end of the
// session's transaction would have led to the same identity.
func TestTakeoverAtTheLastEpochIsAFence(t *testing.T) {
	embedded(t, func(t *testing.T, k *kit) {
		require.NoError(t, k.cluster.SetEpoch("id", 32765))
		zombie, _ := k.open("id", "lost")
		k.state("id", "Empty", k.takeOver("id").ProducerID(), 0)
		err := zombie.Commit(k.Ctx())
		require.True(t, txnsession.IsFenced(err), "%v", err)
	})
}

// The successor's transaction starts within the 2 s by which clocks may differ.
func TestPromptSuccessorsAbortIsNotTheSessions(t *testing.T) {
	for name, c := range map[string]struct {
		clockLag, pause time.Duration
		hasTags         bool
	}{
		"the coordinator's clock is behind": {1500 * time.Millisecond, 0, true},
		"only the marker shows it":          {0, 2 * time.Minute, false},
	} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				zombie, _ := k.open("id", "lost")
				idleFor(300 * time.Millisecond)
				next := k.takeOverAndAbort("id")
				idleFor(c.pause)
				k.rewrite(kmsg.DescribeTransactions, forever, func(_ kmsg.Request, r kmsg.Response) {
					st := &r.(*kmsg.DescribeTransactionsResponse).TransactionStates[0]
					if st.StartTimestamp -= c.clockLag.Milliseconds(); !c.hasTags {
						st.TimeoutMillis = 0
					}
				})
				err := zombie.Abort(k.Ctx())
				require.True(t, txnsession.IsFatal(err), "%v", err)
				require.Equal(t, c.hasTags, txnsession.IsFenced(err), "%v", err)
				k.commitNext(next, "successor's")
			}, txntest.AbortWithoutEpochBump())
		})
	}
}

func TestAbortEndsAfterATimeoutOfPartlyStagedWork(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		k.Net.RegisterRequest(func() kmsg.Request { return wire.NewTxnShareAcknowledgeRequest() })
		s := k.begun("id")
		cut := k.inject(kmsg.AddPartitionsToTxn, faultnet.CutAfter, forever, 0)
		k.inject(kmsg.Key(wire.TxnShareAcknowledgeKey), faultnet.CutBefore, forever, 0)
		require.Error(t, s.AddPartitions(k.until(cut, 1), map[string][]int32{k.Topic: {0}}))
		require.Error(t, s.AddShareAcks(k.Within(time.Second), txnsession.ShareGroupMetadata{Group: "g", MemberID: "m", MemberEpoch: 1},
			[]txnsession.ShareAck{{TopicID: [16]byte{1}, Status: kgo.AckAccept}}))
		idleFor(3 * time.Minute)
		cut.Remove()
		require.NoError(t, s.Abort(k.Ctx()))
		k.commitNext(s, "next")
	}, txntest.TransactionVersion(0), txntest.KIP1289(0))
}

func TestSuccessorThatKeepsTheTransactionIsAFence(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		zombie, _ := k.open("id", "kept", txnsession.TwoPhaseCommit())
		require.NoError(t, k.Session(k.client(), "id", txnsession.TwoPhaseCommit()).InitializeKeepPrepared(k.Ctx()))
		err := zombie.Commit(k.Ctx())
		require.True(t, txnsession.IsFenced(err), "%v", err)
	}, txntest.KIP939())
}

func TestTimeoutOfARepairIsNoFence(t *testing.T) {
	eachOutage(t, func(o *outage) {
		p := o.producer()
		o.loseMarkers(p, firstAborts)
		cut := o.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.CutBefore, Times: -1})
		bubble.Pass(2 * time.Minute)
		require.Positive(o, cut.Hits())
		cut.Remove()
		err := p.Begin(o.ctx())
		require.False(o, txnsession.IsFenced(err), "%v", err)
	}, documented)
}

func TestCommitterTellsATimeoutFromATakeover(t *testing.T) {
	writerContinues := func(k *kit, s *txnsession.Session) {
		idleFor(2 * time.Minute)
		require.NoError(k, s.Abort(k.Ctx()))
		k.commitNext(s, "next")
	}
	takeover := func(k *kit, _ *txnsession.Session) {
		idleFor(30 * time.Second)
		k.commitNext(k.takeOver("id"), "successor's")
		idleFor(2 * time.Minute)
	}
	for name, c := range map[string]struct {
		recordAge time.Duration
		then      func(*kit, *txnsession.Session)
		isFenced  bool
	}{
		"timeout":                     {0, writerContinues, false},
		"takeover":                    {0, takeover, true},
		"takeover, and an old record": {time.Hour, takeover, true},
		"takeover after the timeout": {0, func(k *kit, _ *txnsession.Session) {
			idleFor(2 * time.Minute)
			k.takeOver("id")
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				s := k.begun("id")
				k.produceAt(s, time.Now().Add(-c.recordAge))
				prepared, err := s.Prepare(k.Ctx())
				require.NoError(t, err)
				c.then(k, s)
				committer, err := txnsession.NewCommitter(k.nc)
				require.NoError(t, err)
				result := committer.Commit(k.Ctx(), []txnsession.PreparedTxn{prepared})[0]
				require.Equal(t, txnsession.WasAborted, result.Status)
				require.True(t, txnsession.IsNotCommitted(result.Err), "%v", result.Err)
				require.Equal(t, c.isFenced, txnsession.IsFenced(result.Err), "%v", result.Err)
				if !c.isFenced {
					require.ErrorContains(t, result.Err, "timed out")
				}
			})
		})
	}
}

func (k *kit) produceAt(s *txnsession.Session, timestamp time.Time) {
	k.Helper()
	out, err := producer.For(s)
	require.NoError(k, err)
	require.NoError(k, out.ProduceSync(k.Ctx(), &kgo.Record{Topic: k.Topic, Timestamp: timestamp}).FirstErr())
}

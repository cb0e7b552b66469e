package txnsession_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// commitTogether commits txns, and holds each request of their checks until all other
// transactions wait too.
func (k *kit) commitTogether(txns []txnsession.PreparedTxn) txnsession.CommitResults {
	k.Helper()
	states, producers := k.inject(kmsg.DescribeTransactions, faultnet.Delay, forever, 0), k.inject(kmsg.DescribeProducers, faultnet.Delay, forever, 0)
	defer states.Remove()
	defer producers.Remove()
	c, done := k.committer(), make(chan txnsession.CommitResults)
	go func() { done <- c.Commit(k.Ctx(), txns) }()
	for {
		select {
		case results := <-done:
			return results
		case <-time.After(time.Millisecond): // the bubble's clock advances once all are blocked
			states.Release()
			producers.Release()
		}
	}
}

func TestCommitterBatchesItsChecksBeforeTV2(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		txns := k.manyPrepared(40)
		k.Net.Reset()
		k.nc = k.client()
		require.NoError(t, k.commitTogether(txns).FirstErr())
		require.Equal(t, len(txns), k.Requests(kmsg.EndTxn))
		require.LessOrEqual(t, k.Requests(kmsg.DescribeTransactions), 2)
		require.LessOrEqual(t, k.Requests(kmsg.DescribeProducers), 4, "two for each of those, whatever the partitions")
		require.Positive(t, k.Requests(kmsg.DescribeProducers))
		topicLoads := 0
		for _, r := range k.Net.Log() {
			req, _ := r.Decode()
			if m, ok := req.(*kmsg.MetadataRequest); ok && len(m.Topics) > 0 {
				topicLoads++
			}
		}
		require.Equal(t, 1, topicLoads)
		require.Len(t, k.committed(), len(txns))
	}, txntest.TransactionVersion(0))
}

func TestCommitterListsThePartitionsProducersOnce(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		txns := k.manyPrepared(40)
		k.Net.Reset()
		prepared := time.Now()
		require.NoError(t, k.committer(txnsession.MaxInFlight(1)).Commit(k.Ctx(), txns).FirstErr())
		require.Equal(t, 1, k.Requests(kmsg.DescribeProducers))
		require.Greater(t, time.Since(prepared), time.Millisecond, "or a successor could share a start time")
		require.Len(t, k.committed(), len(txns))
	}, txntest.TransactionVersion(0))
}

func TestOneIDsErrorDoesNotFailItsBatch(t *testing.T) {
	for code, times := range map[*kerr.Error]int{kerr.TransactionalIDAuthorizationFailed: forever, kerr.CoordinatorLoadInProgress: 3} {
		t.Run(code.Message, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				txns := k.manyPrepared(10)
				bad := txns[3].TransactionalID
				k.Net.Reset()
				rejected := k.Net.Inject(faultnet.Fault{
					Key: int16(kmsg.DescribeTransactions), Node: faultnet.Any, Action: faultnet.Rewrite, Times: times, Match: forID(bad),
					Edit: func(_ kmsg.Request, r kmsg.Response) {
						states := r.(*kmsg.DescribeTransactionsResponse).TransactionStates
						for i := range states {
							if states[i].TransactionalID == bad {
								states[i].ErrorCode = code.Code
							}
						}
					},
				})
				for _, r := range k.committer().Commit(k.Ctx(), txns) {
					if r.Txn.TransactionalID != bad || times != forever {
						require.NoError(t, r.Err)
						continue
					}
					require.ErrorIs(t, r.Err, code)
					require.ErrorContains(t, r.Err, "ACL on transactional ID \""+bad)
					require.Equal(t, "Ongoing", k.describe(bad).State)
				}
				require.Greater(t, rejected.Hits(), 1)
			}, txntest.TransactionVersion(0))
		})
	}
}

func TestCommitterSurvivesFailedBatches(t *testing.T) {
	for name, fault := range map[string]faultnet.Fault{
		"coordinator unreachable": {Key: int16(kmsg.DescribeTransactions), Action: faultnet.CutAfter, Times: 2},
		"coordinator moved":       {Key: int16(kmsg.DescribeTransactions), Action: faultnet.Answer, Times: 2, Code: kerr.NotCoordinator.Code},
		"leader unreachable":      {Key: int16(kmsg.DescribeProducers), Action: faultnet.CutAfter, Times: 2},
		"no READ on the topic":    {Key: int16(kmsg.DescribeProducers), Action: faultnet.Answer, Times: 2, Code: kerr.TopicAuthorizationFailed.Code},
	} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				txns := k.manyPrepared(1)
				fault.Node = faultnet.Any
				failed := k.Net.Inject(fault)
				require.NoError(t, k.committer().Commit(k.Ctx(), txns).FirstErr())
				require.Equal(t, 2, failed.Hits())
				require.Len(t, k.committed(), 1)
			}, txntest.TransactionVersion(0))
		})
	}
}

// The stored transaction was aborted, and the next one has the same identity. Only the witness
// tells them apart if they also started in the same millisecond.
func TestBatchedChecksDoNotCommitALaterTransaction(t *testing.T) {
	for name, tc := range map[string]struct {
		others    int
		sameStart bool
	}{"later start": {8, false}, "same start": {8, true}, "later start, surveyed": {40, false}, "same start, surveyed": {40, true}} {
		t.Run(name, func(t *testing.T) {
			withHeartbeats(t, func(t *testing.T, k *kit) {
				others := k.manyPrepared(tc.others)
				s, _ := k.open("id", "first")
				stale := txnsession.PreparedTxn{
					TransactionalID: "id", ProducerID: s.ProducerID(), ProducerEpoch: s.ProducerEpoch(),
					Witness: txnsession.Witness{Topic: topic, Offset: int64(tc.others / 4)}, // after those of the others
				}
				require.NoError(t, s.Abort(k.Ctx()))
				require.NoError(t, s.Begin(k.Ctx()))
				require.NoError(t, k.writer(s).write(0, "second"))
				require.Equal(t, stale.ProducerEpoch, s.ProducerEpoch())
				stale.StartMillis = k.describe("id").StartTimestamp
				if !tc.sameStart {
					stale.StartMillis--
				}

				results := k.commitTogether(append(slices.Clone(others), stale))
				require.NoError(t, results[:len(others)].FirstErr())
				require.Equal(t, txnsession.WasAborted, results[len(others)].Status)
				require.Equal(t, "Ongoing", k.describe("id").State)
			}, txntest.TransactionVersion(0))
		})
	}
}

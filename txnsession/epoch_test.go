package txnsession_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txnsession"
)

// Epochs end at 32766. A coordinator takes an InitProducerId there only if that names the
// current epoch, and before Kafka 4.3 a timeout leaves 32767, with which a transaction
// could not be ended.
func TestInitializeAtTheLastEpochs(t *testing.T) {
	for _, c := range []struct {
		name      string
		held, now int16
		begin     bool
	}{
		{"the coordinator has timed out a transaction of the epoch before the last", 32765, 32766, false},
		{"and one of the last", 32766, 32767, false},
		{"its abort returned an epoch beyond the last", 32767, 32767, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				respond := func(id int64, epoch int16) {
					k.rewrite(kmsg.InitProducerID, 1, func(_ kmsg.Request, r kmsg.Response) {
						resp := r.(*kmsg.InitProducerIDResponse)
						resp.ErrorCode, resp.ProducerID, resp.ProducerEpoch = 0, id, epoch
					})
				}
				respond(7, c.held)
				s := k.ready("id")
				k.state("id", "CompleteAbort", 7, c.now)
				respond(8, 0)
				require.NoError(t, s.Begin(k.Ctx()))
				if !c.begin {
					txn, err := s.Enlist(k.writer(s), txnsession.PhaseSend)
					require.NoError(t, err)
					k.pretendWrite(txn)
					txn.Fail(kerr.InvalidProducerEpoch)
					require.Equal(t, txnsession.StateAbortableError, s.State())
					require.NoError(t, s.Initialize(k.Ctx()))
				}
				inits := k.initsOf("id")
				require.Len(t, inits, 2)
				req, err := inits[1].Decode()
				require.NoError(t, err)
				require.Equal(t, int64(7), req.(*kmsg.InitProducerIDRequest).ProducerID)
				require.Equal(t, c.now, req.(*kmsg.InitProducerIDRequest).ProducerEpoch)
				require.Equal(t, int64(8), s.ProducerID())
			})
		})
	}
}

// Initialize makes the coordinator abort the session's own transaction, which bumps the epoch
// to the last. From then on every retry would fail with UNKNOWN_SERVER_ERROR.
func TestInitializeRepeatsNoEpochBeforeTheLast(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		var rejected atomic.Int32
		k.rewrite(kmsg.InitProducerID, forever, func(req kmsg.Request, r kmsg.Response) {
			resp := r.(*kmsg.InitProducerIDResponse)
			resp.ErrorCode, resp.ProducerID, resp.ProducerEpoch = 0, 8, 0
			switch req.(*kmsg.InitProducerIDRequest).ProducerEpoch {
			case -1:
				resp.ProducerID, resp.ProducerEpoch = 7, 32765
			case 32765:
				resp.ErrorCode = kerr.UnknownServerError.Code
				rejected.Add(1)
			}
		})
		k.rewrite(kmsg.DescribeTransactions, forever, func(_ kmsg.Request, r kmsg.Response) {
			st := &r.(*kmsg.DescribeTransactionsResponse).TransactionStates[0]
			st.ErrorCode, st.State, st.ProducerID, st.ProducerEpoch = 0, "Ongoing", 7, 32765
			if rejected.Load() > 0 {
				st.State, st.ProducerEpoch = "CompleteAbort", 32766
			}
		})
		s := k.ready("id")
		require.NoError(t, s.Begin(k.Ctx()))
		txn, err := s.Enlist(k.writer(s), txnsession.PhaseSend)
		require.NoError(t, err)
		k.pretendWrite(txn)
		txn.Fail(kerr.OutOfOrderSequenceNumber)
		require.NoError(t, s.Initialize(k.Ctx()))
		require.Equal(t, int64(8), s.ProducerID())
		require.Equal(t, int32(1), rejected.Load())
	})
}

// Other clients continue at epoch 32767. Kafka before 4.3 cannot end their transaction, and
// returns UNKNOWN_SERVER_ERROR each time: to a committer, and to a new session of the ID.
func TestTransactionAtEpoch32767(t *testing.T) {
	t.Parallel()
	for name, call := range map[string]func(*kit) error{
		"commit": func(k *kit) error {
			resumed, err := txnsession.Resume(k.client(), "id", 7, 32767)
			require.NoError(k, err)
			return resumed.Commit(k.Ctx())
		},
		"initialize": func(k *kit) error { return k.session("id").Initialize(k.Ctx()) },
	} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				k.state("id", "Ongoing", 7, 32767)
				k.inject(kmsg.EndTxn, faultnet.Answer, forever, kerr.UnknownServerError.Code)
				k.inject(kmsg.InitProducerID, faultnet.Answer, forever, kerr.UnknownServerError.Code)
				err := call(k)
				require.ErrorIs(t, err, kerr.UnknownServerError)
				require.ErrorContains(t, err, "32767")
				require.ErrorContains(t, err, "another transactional ID")
			})
		})
	}
}

// A coordinator that restarts forgets the epoch before the current one. That makes no other
// owner: a session continues after a timeout, and after a commit without a response.
func TestInitializeAfterTheCoordinatorRestarted(t *testing.T) {
	t.Parallel()
	kafkatest.Needs(t, kafkatest.DescribeTransactions) // or a timeout cannot be told from a takeover
	for _, spec := range []kafkatest.Spec{kafkatest.Latest(), kafkatest.TV0()} {
		onOwnKafka(t, spec, func(t *testing.T, k *kit) {
			timedOut, _ := k.open("timed out", "timed out", txnsession.TransactionTimeout(time.Second))
			k.timeOut(timedOut)
			require.True(t, txnsession.IsNotCommitted(timedOut.Commit(k.Ctx())))

			committed, _ := k.open("committed", "committed")
			lost := k.inject(kmsg.EndTxn, faultnet.CutAfter, 1, 0)
			unreachable := k.inject(kmsg.EndTxn, faultnet.Refuse, forever, 0)
			require.True(t, txnsession.IsOutcomeUnknown(committed.Commit(k.until(unreachable, 1))))
			require.Equal(t, 1, lost.Hits())
			unreachable.Remove()

			noResponse := k.ready("no response")
			lost = k.inject(kmsg.InitProducerID, faultnet.CutAfter, 1, 0)
			unreachable = k.inject(kmsg.InitProducerID, faultnet.Refuse, forever, 0)
			require.Error(t, noResponse.Initialize(k.until(unreachable, 1)))
			require.Equal(t, 1, lost.Hits())
			unreachable.Remove()

			require.NoError(t, k.Kafka.Restart(k.Ctx(), 1))
			k.raw = k.kgo() // an old connection loses what it sends next
			for _, s := range []*txnsession.Session{timedOut, committed} {
				require.NoError(t, s.Initialize(k.Ctx()))
				k.commitNext(s, "next")
			}
			require.Equal(t, []string{"committed", "next", "next"}, k.committed())
			err := noResponse.Initialize(k.Ctx())
			require.False(t, txnsession.IsFenced(err), "%v", err)
		})
	}
}

// pretendWrite reports an acknowledged record without sending one.
func (k *kit) pretendWrite(txn *txnsession.Txn) {
	k.Helper()
	_, err := txn.Own(k.Ctx(), k.Topic, [16]byte{}, 0)
	require.NoError(k, err)
	txn.Advance(k.Topic, [16]byte{}, 0, 1)
	txn.Wrote(k.Topic, 0, 0)
}

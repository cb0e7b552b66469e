package writer_test

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/txnsession"
)

func recordRetries(n int64) option { return func(_ *rig, o *writer.Options) { o.RecordRetries = n } }

// editPartition returns a reply.edit for the first partition of a response.
func editPartition(edit func(*kmsg.ProduceResponseTopicPartition)) func(*kmsg.ProduceResponse) {
	return func(resp *kmsg.ProduceResponse) { edit(&resp.Topics[0].Partitions[0]) }
}

func baseOffset(offset int64) func(*kmsg.ProduceResponse) {
	return editPartition(func(p *kmsg.ProduceResponseTopicPartition) { p.BaseOffset = offset })
}

// After these responses to the first request, the record is written once.
func TestResponsesAfterWhichTheRecordIsWritten(t *testing.T) {
	cases := map[string]reply{
		"appended, not enough replicas":     {append: true, code: kerr.NotEnoughReplicasAfterAppend.Code},
		"appended, timed out":               {append: true, code: kerr.RequestTimedOut.Code},
		"appended, response lost":           {append: true, err: errReset},
		"duplicate":                         {append: true, code: kerr.DuplicateSequenceNumber.Code, edit: baseOffset(5)},
		"lost":                              {err: errReset},
		"never sent":                        {err: errReset, unsent: true},
		"partition missing in the response": {empty: true},
	}
	for _, code := range []*kerr.Error{
		kerr.NotEnoughReplicas, kerr.RequestTimedOut, kerr.NetworkException, kerr.KafkaStorageError, kerr.ConcurrentTransactions,
		kerr.CoordinatorLoadInProgress, kerr.NotLeaderForPartition, kerr.LeaderNotAvailable, kerr.UnknownTopicOrPartition,
		kerr.UnknownTopicID, kerr.FencedLeaderEpoch,
	} {
		cases[code.Message] = reply{code: code.Code}
	}
	each(t, cases, func(t *testing.T, first reply) {
		r := newRig(t)
		r.brokers.first(1, first)
		tx := r.begin()
		p := r.produce(0, "a")
		r.commit()
		p.require(1, nil)
		require.Equal(t, []string{"a"}, r.brokers.values("t", 0))
		require.GreaterOrEqual(t, p.records[0].Offset, int64(0))
		require.Empty(t, tx.failures())
	})
}

// The response about a duplicate may lack the offset, which is then -1 or 0.
func TestOffsetOfADuplicateIsUnknown(t *testing.T) {
	each(t, map[string]int64{"-1": -1, "0": 0}, func(t *testing.T, offset int64) {
		r := newRig(t)
		r.brokers.first(1, reply{append: true, code: kerr.DuplicateSequenceNumber.Code, edit: baseOffset(offset)})
		r.begin()
		p := r.produce(0, "a")
		r.commit()
		p.require(1, nil)
		require.EqualValues(t, -1, p.records[0].Offset)
	})
}

// These responses fail the record and the transaction. The next transaction works.
func TestResponsesThatFailTheTransaction(t *testing.T) {
	type failure struct {
		reply     reply
		want      error
		maybeSent bool
	}
	cases := map[string]failure{
		"netclient closed, request sent":   {reply{err: kgo.ErrClientClosed}, kgo.ErrClientClosed, true},
		"netclient closed, request unsent": {reply{err: kgo.ErrClientClosed, unsent: true}, kgo.ErrClientClosed, false},
		"unknown code":                     {reply{code: 999}, kerr.UnknownServerError, true},
		"unknown error":                    {reply{code: kerr.UnknownServerError.Code}, kerr.UnknownServerError, true},
		"record too large":                 {reply{code: kerr.MessageTooLarge.Code}, kerr.MessageTooLarge, false},
		"batch too large":                  {reply{code: kerr.RecordListTooLarge.Code}, kerr.MessageTooLarge, false},
	}
	for _, code := range []*kerr.Error{
		kerr.OutOfOrderSequenceNumber, kerr.InvalidProducerEpoch, kerr.InvalidTxnState, kerr.UnknownProducerID,
		kerr.InvalidProducerIDMapping, kerr.ProducerFenced, kerr.TransactionAbortable, kerr.TopicAuthorizationFailed,
		kerr.CorruptMessage, kerr.InvalidRecord, kerr.UnsupportedVersion,
	} {
		cases[code.Message] = failure{reply{code: code.Code}, code, false}
	}
	each(t, cases, func(t *testing.T, failure failure) {
		r := newRig(t)
		r.brokers.first(1, failure.reply)
		tx := r.begin()
		p := r.produce(0, "a")
		require.ErrorIs(t, r.session.commit(bg), failure.want)
		p.require(1, failure.want)
		require.EqualValues(t, -1, p.records[0].Offset)
		require.EqualValues(t, -1, p.records[0].ProducerID)
		require.Len(t, tx.failures(), 1)
		for _, err := range []error{tx.failures()[0], p.errs[0]} {
			require.Equal(t, failure.maybeSent, maybeSent(t, err))
		}
		require.Equal(t, txnsession.StateAbortableError, r.session.State())
		r.abort()
		r.begin()
		p = r.produce(0, "b")
		r.commit()
		p.require(1, nil)
	})
}

func maybeSent(t *testing.T, err error) bool {
	t.Helper()
	var e *txnsession.Error
	require.ErrorAs(t, err, &e)
	return e.MaybeSent
}

// An attempt without a response may arrive late. Definite responses to later attempts do not
// change that.
func TestLaterResponsesDoNotClearMaybeSent(t *testing.T) {
	each(t, map[string]int16{"rejected permanently": kerr.TopicAuthorizationFailed.Code, "split": kerr.MessageTooLarge.Code}, func(t *testing.T, second int16) {
		r := newRig(t)
		r.brokers.set(func(_ int32, n int, _ *kmsg.ProduceRequest) *reply {
			return []*reply{{err: errReset}, {code: second}, {code: kerr.InvalidRecord.Code}}[min(n, 2)]
		})
		tx := r.begin()
		writeMarkers := r.session.holdMarkers()
		p := r.produce(0, "a", "b")
		writeMarkers()
		require.Error(t, r.session.commit(bg))
		require.True(t, maybeSent(t, tx.failures()[0]))
		require.True(t, maybeSent(t, p.errs[0]))
		r.abort()
		require.Len(t, tx.failures(), 2, "before the end, the session is told again that a Produce may arrive")
	})
}

// The error has what the broker says about the partition and the record.
func TestErrorHasTheBrokersMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.brokers.first(1, reply{code: kerr.InvalidRecord.Code, edit: editPartition(func(p *kmsg.ProduceResponseTopicPartition) {
			p.ErrorMessage = kmsg.StringPtr("one or more records have been rejected")
			p.ErrorRecords = []kmsg.ProduceResponseTopicPartitionErrorRecord{
				{RelativeOffset: 3, ErrorMessage: kmsg.StringPtr("compacted topic cannot accept message without key")},
			}
		})})
		r.begin()
		r.produce(0, "a")
		err := r.session.commit(bg)
		for _, part := range []string{`partition 0 of topic "t"`, "one or more records have been rejected", "record 3", "without key"} {
			require.ErrorContains(t, err, part)
		}
	})
}

func TestLogAppendTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.brokers.first(1, reply{append: true, edit: editPartition(func(p *kmsg.ProduceResponseTopicPartition) {
			p.LogAppendTime = 1_700_000_000_123
		})})
		r.begin()
		p := r.produce(0, "a")
		r.commit()
		require.Equal(t, int64(1_700_000_000_123), p.records[0].Timestamp.UnixMilli())
		require.EqualValues(t, 1, p.records[0].Attrs.TimestampType())
	})
}

func TestRecordRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, recordRetries(3))
		r.brokers.first(100, reply{code: kerr.RequestTimedOut.Code})
		r.begin()
		p := r.produce(0, "a")
		require.ErrorIs(t, r.session.commit(bg), kgo.ErrRecordRetries)
		p.require(1, kgo.ErrRecordRetries)
		p.require(1, kerr.RequestTimedOut)
		require.Len(t, r.brokers.sent(), 4)
	})
}

// RecordRetries does not count retries while the markers of the last transaction are being
// written, nor those of a batch that was rejected because an older one failed.
func TestRetriesThatAreNotCounted(t *testing.T) {
	type retries struct {
		reject func(n int) bool
		code   int16
		same   [2]int // two requests that have the same batch
	}
	each(t, map[string]retries{
		"concurrent transactions": {func(n int) bool { return n < 10 }, kerr.ConcurrentTransactions.Code, [2]int{0, 10}},
		"an older batch failed":   {func(n int) bool { return n == 8 || n == 14 }, kerr.NotEnoughReplicas.Code, [2]int{9, 14}},
	}, func(t *testing.T, retries retries) {
		r := newRig(t, smallBatches, recordRetries(1))
		r.brokers.delay = time.Millisecond
		r.brokers.set(func(_ int32, n int, _ *kmsg.ProduceRequest) *reply {
			if retries.reject(n) {
				return &reply{code: retries.code}
			}
			return nil
		})
		r.begin()
		want := numbered("v", 1000)
		r.produce(0, want...)
		r.commit()
		require.Equal(t, want, r.brokers.values("t", 0))
		sent := r.brokers.sent()
		require.Equal(t, sent[retries.same[0]].batches, sent[retries.same[1]].batches)
	})
}

// Retries back off: briefly while the last transaction ends, and longer otherwise.
func TestRetriesBackOff(t *testing.T) {
	type wait struct {
		code        int16
		least, most time.Duration
	}
	each(t, map[string]wait{
		"concurrent transactions": {kerr.ConcurrentTransactions.Code, 30 * time.Millisecond, 200 * time.Millisecond},
		"request timed out":       {kerr.RequestTimedOut.Code, 500 * time.Millisecond, 5 * time.Second},
	}, func(t *testing.T, wait wait) {
		r := newRig(t)
		r.brokers.first(8, reply{code: wait.code})
		begun := time.Now()
		r.begin()
		r.produce(0, "a")
		r.commit()
		require.GreaterOrEqual(t, time.Since(begun), wait.least)
		require.LessOrEqual(t, time.Since(begun), wait.most)
	})
}

// A rejected TLS or SASL handshake fails the record immediately: the next one would be
// rejected too, and nobody would know why nothing is sent.
func TestRejectedHandshake(t *testing.T) {
	each(t, map[string]error{
		"SASL": fmt.Errorf("kgo: %w", kerr.SaslAuthenticationFailed),
		"TLS":  &tls.CertificateVerificationError{Err: x509.UnknownAuthorityError{}},
	}, func(t *testing.T, rejection error) {
		r := newRig(t)
		r.brokers.first(1000, reply{err: rejection, unsent: true})
		r.begin()
		p := r.produce(0, "v")
		require.ErrorIs(t, r.session.commit(bg), rejection)
		p.require(1, rejection)
		r.abort()
	})
}

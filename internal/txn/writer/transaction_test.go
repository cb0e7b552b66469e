package writer_test

import (
	"context"
	"fmt"
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/txnsession"
)

// With TV2, each transaction has another epoch, and every partition starts at
// sequence 0 again.
func TestEachEpochStartsAtSequenceZero(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.cluster.set("t", 1, 1, 2, 3, 1, 2, 3, 1, 2)
		for round := range 6 {
			r.begin()
			for i := range 80 {
				r.produce(int32(i%8), fmt.Sprint(i))
			}
			if round%2 == 0 {
				r.commit()
				continue
			}
			synctest.Wait()
			r.abort()
		}
		seen := make(map[string]bool)
		for _, s := range r.brokers.sent() {
			for _, b := range s.batches {
				if key := fmt.Sprint(b.epoch, b.partition); !seen[key] {
					seen[key] = true
					require.Zero(t, b.seq, "epoch %d partition %d", b.epoch, b.partition)
				}
			}
		}
		require.Len(t, seen, 6*8)
	})
}

// Before TV2, the epoch stays and the sequence numbers continue, from MaxInt32 to 0.
func TestSequencesContinueBeforeTV2(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, smallBatches)
		r.session.version = 0
		next := int64(math.MaxInt32 - 50)
		r.session.seqs[seqKey("t", topicID(1), 0)] = int32(next)
		for range 3 {
			r.begin()
			r.produce(0, numbered("v", 100)...)
			r.commit()
		}
		for _, s := range r.brokers.sent() {
			require.EqualValues(t, next%(math.MaxInt32+1), s.batches[0].seq)
			next += int64(s.batches[0].n)
		}
		require.EqualValues(t, math.MaxInt32-50+300, next)
	})
}

// While others produce, transactions follow each other without a pause. No batch has an
// old epoch, which the brokers check, and no record is in the wrong transaction.
func TestConcurrentProduceAcrossTransactions(t *testing.T) {
	r := newRig(t)
	var wg sync.WaitGroup
	stop := make(chan struct{})
	var accepted atomic.Int64
	for partition := range int32(3) {
		wg.Go(func() {
			for i := 0; ; i++ {
				select {
				case <-stop:
					return
				default:
				}
				done := make(chan struct{})
				r.src.Produce(bg, rec(partition, "v"), func(_ *kgo.Record, err error) {
					if err == nil {
						accepted.Add(1)
					}
					close(done)
				}, true)
				if i%8 == 0 {
					<-done
				}
			}
		})
	}
	// On a busy machine the producers may not be scheduled during the first rounds.
	rounds := 0
	for ; rounds < 1000 || accepted.Load() == 0; rounds++ {
		require.Less(t, rounds, 1_000_000, "no concurrent record was accepted")
		tx := r.begin()
		p := r.produce(int32(rounds%3), "x")
		r.commit()
		p.require(1, nil)
		require.Equal(t, tx.epoch, p.records[0].ProducerEpoch)
	}
	close(stop)
	wg.Wait()
	require.NoError(t, r.src.Flush(bg))
	written := len(r.brokers.values("t", 0)) + len(r.brokers.values("t", 1)) + len(r.brokers.values("t", 2))
	require.EqualValues(t, accepted.Load()+int64(rounds), written)
}

// After a record has failed, nothing more of its transaction is sent, and later records
// get the same cause.
func TestFailedTransactionSendsNothingMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.begin()
		r.produce(0, "a")
		synctest.Wait()
		r.brokers.first(1000, reply{code: kerr.OutOfOrderSequenceNumber.Code})
		p := r.produce(0, "b")
		synctest.Wait()
		p.require(1, kerr.OutOfOrderSequenceNumber)
		require.Equal(t, txnsession.StateAbortableError, r.session.State())
		later := r.produce(0, "c").produce(1, "d")
		require.Error(t, r.session.commit(bg))
		later.require(2, kerr.OutOfOrderSequenceNumber)
		later.require(2, txnsession.ErrState)
		require.Len(t, r.brokers.sent(), 2)
		r.abort()
	})
}

// Records of other partitions are dropped, and their errors have the cause.
func TestFailureDropsRecordsOfOtherPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		writeMarkers := r.session.holdMarkers()
		r.brokers.first(1, reply{codes: func(partition int32) int16 {
			if partition == 0 {
				return kerr.PolicyViolation.Code
			}
			return kerr.NotEnoughReplicas.Code
		}})
		tx := r.begin()
		p := r.produce(0, "a").produce(2, "b")
		writeMarkers()
		require.ErrorIs(t, r.session.commit(bg), kerr.PolicyViolation)
		p.require(2, kerr.PolicyViolation)
		require.Len(t, tx.failures(), 1)
		r.abort()
	})
}

// While the markers of the last transaction are being written, records gather in batches.
func TestBatchesFillUntilMarkersAreWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		writeMarkers := r.session.holdMarkers()
		r.begin()
		r.produce(0, numbered("v", 100)...)
		synctest.Wait()
		require.Empty(t, r.brokers.sent())
		writeMarkers()
		r.commit()
		require.Len(t, r.brokers.sent(), 1)
		require.Equal(t, 100, r.brokers.sent()[0].batches[0].n)
	})
}

func TestSessionRejectsAPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.session.own = func(string, int32) error { return txnsession.ErrPartitionOwned }
		r.begin()
		p := r.produce(1, "a")
		require.ErrorIs(t, r.session.commit(bg), txnsession.ErrPartitionOwned)
		p.require(1, txnsession.ErrPartitionOwned)
		require.Empty(t, r.brokers.sent())
		r.abort()
	})
}

// The transaction fails for a reason of the session's while it is being committed, and
// takes no more partitions. Flush ends, and says that records are missing.
func TestSessionRejectsAPartitionDuringFlush(t *testing.T) {
	each(t, map[string][]string{"nothing in flight": nil, "a batch in flight that would be retried": {"a"}}, func(t *testing.T, inflight []string) {
		r := newRig(t)
		reject, hold := make(chan struct{}), make(chan struct{})
		r.brokers.first(1, reply{wait: hold, code: kerr.NotEnoughReplicas.Code})
		r.session.own = func(_ string, partition int32) error {
			if partition == 0 {
				return nil
			}
			<-reject
			return txnsession.ErrState
		}
		r.begin()
		p := r.produce(0, inflight...)
		synctest.Wait()
		p.produce(1, "b")
		done := make(chan error)
		go func() { done <- r.session.commit(bg) }()
		synctest.Wait()
		close(reject)
		synctest.Wait()
		close(hold)
		require.ErrorIs(t, <-done, kgo.ErrAborting)
		p.require(1+len(inflight), kgo.ErrAborting)
		require.Len(t, r.brokers.sent(), len(inflight))
		r.abort()
	})
}

// A Flush whose context is done has changed nothing: the same commit can continue.
func TestFlushAgainAfterItsContextIsDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		release := r.brokers.holdFirst()
		tx := r.begin()
		p := r.produce(0, "a", "b")
		ctx, cancel := context.WithTimeout(bg, time.Second)
		defer cancel()
		require.ErrorIs(t, r.session.commit(ctx), context.DeadlineExceeded)
		require.Equal(t, txnsession.StateInTransaction, r.session.State())
		require.Empty(t, tx.failures())
		release()
		r.commit()
		p.require(2, nil)
	})
}

// An abort drops what is unsent, and waits for the responses to what is in flight.
func TestAbortWaitsForResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		release := r.brokers.holdFirst()
		tx := r.begin()
		sent := r.produce(0, "sent")
		synctest.Wait()
		unsent := r.produce(0, "unsent").produce(1, "unsent")
		begun := time.Now()
		time.AfterFunc(time.Second, release)
		r.abort()
		require.Equal(t, time.Second, time.Since(begun))
		sent.require(1, nil)
		unsent.require(2, kgo.ErrAborting)
		require.Len(t, r.brokers.sent(), 1)
		require.Empty(t, tx.failures())
	})
}

// If an abort cannot wait for a response, the session is told that a Produce may still
// arrive. A late response changes nothing.
func TestAbortThatCannotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		release := r.brokers.holdFirst()
		tx := r.begin()
		p := r.produce(0, "a")
		synctest.Wait()
		ctx, cancel := context.WithTimeout(bg, time.Second)
		defer cancel()
		require.ErrorIs(t, r.session.abort(ctx), context.DeadlineExceeded)
		require.Len(t, tx.failures(), 1)
		require.True(t, maybeSent(t, tx.failures()[0]))
		require.Zero(t, p.len())

		r.session.end(txnsession.Aborted)
		synctest.Wait()
		p.require(1, kgo.ErrAborting)
		require.True(t, maybeSent(t, p.errs[0]))

		r.begin()
		next := r.produce(0, "b")
		synctest.Wait()
		release()
		r.commit()
		next.require(1, nil)
		require.Equal(t, 1, p.len(), "each promise runs once")
	})
}

func TestFencedSessionSendsNothingMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		release := r.brokers.holdFirst()
		r.begin()
		p := r.produce(0, "a")
		synctest.Wait()
		p.produce(0, "b")
		r.session.fence(kerr.ProducerFenced)
		release()
		synctest.Wait()
		require.Len(t, r.brokers.sent(), 1)
		require.Len(t, p.errs, 2)
		require.NoError(t, p.errs[0])
		require.ErrorIs(t, p.errs[1], kerr.ProducerFenced)
		r.session.end(txnsession.Aborted)
	})
}

// A transaction has failed. While a Produce calls the session, it ends and the next one
// begins, so the session enlists the old transaction's participant in the new one. That
// must not fail the new one.
func TestOldParticipantDoesNotFailTheNextTransaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.brokers.first(1, reply{code: kerr.InvalidRecord.Code})
		r.begin()
		r.produce(0, "a")
		synctest.Wait()
		require.Equal(t, txnsession.StateAbortableError, r.session.State())
		for _, p := range r.session.closeGate() {
			require.NoError(t, p.Discard(bg))
		}
		r.session.onEnlist = func() {
			r.session.end(txnsession.Aborted)
			r.begin()
		}
		p := r.produce(0, "b", "c")
		r.commit()
		p.require(2, nil)
	})
}

// Nothing holds a transaction that has ended, not even partitions that no later one has
// written to: there may be thousands of them, each with another transaction.
func TestEndedTransactionsAreGarbage(t *testing.T) {
	r := newRig(t)
	ended := func() weak.Pointer[fakeTxn] {
		tx := r.begin()
		r.produce(0, "a")
		r.commit()
		return weak.Make(tx)
	}()
	r.begin()
	r.produce(2, "b")
	r.commit()
	require.Eventually(t, func() bool {
		runtime.GC()
		return ended.Value() == nil
	}, 5*time.Second, 10*time.Millisecond, "something holds the first transaction")
	runtime.KeepAlive(r)
}

// Every promise runs exactly once, whatever happens to requests and whenever the
// transaction ends.
func TestPromisesRunOnce(t *testing.T) {
	for seed := range uint64(40) {
		synctest.Test(t, func(t *testing.T) {
			t.Log("seed", seed)
			rng, faults := newRand(seed), newRand(seed+1000)
			r := newRig(t, smallBatches)
			r.brokers.delay = time.Millisecond
			r.brokers.set(func(int32, int, *kmsg.ProduceRequest) *reply {
				switch faults.IntN(30) {
				case 0:
					return &reply{code: []int16{45, 47, 87, 29, 10}[faults.IntN(5)]}
				case 1:
					return &reply{append: true, err: errReset}
				case 2:
					return &reply{err: errReset}
				}
				return nil
			})
			for range 8 {
				r.begin()
				runs := make([]atomic.Int32, 600)
				go func() {
					for i := range runs {
						r.src.Produce(bg, rec(int32(i%3), "v"), func(*kgo.Record, error) { runs[i].Add(1) }, true)
					}
				}()
				time.Sleep(time.Duration(rng.IntN(20)) * time.Millisecond) // the bubble's clock
				if rng.IntN(2) == 0 || r.session.commit(bg) != nil {
					r.abort()
				}
				synctest.Wait()
				for i := range runs {
					require.EqualValues(t, 1, runs[i].Load(), "record %d", i)
				}
			}
			bubble.Pass(time.Second) // requests that were in flight
		})
	}
}

// The failed record frees its space, which admits the waiting one. If that had the same error, a loop would
// blame its dead letter for the output's missing topic.
func TestRecordThatWaitsForSpaceIsNotBlamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, unknownRetries(1), func(_ *rig, o *writer.Options) { o.MaxBufferedRecords = 2 })
		r.begin()
		p := &promised{r: r}
		for _, topic := range []string{"missing", "missing", "t"} {
			r.src.Produce(bg, &kgo.Record{Topic: topic}, p.promise, true)
		}
		synctest.Wait()
		p.require(3, kerr.UnknownTopicOrPartition)
		for i, err := range p.errs {
			require.Equal(t, p.records[i].Topic == "t", writer.Dropped(err), "%v", err)
		}
		r.session.end(txnsession.Aborted)
	})
}

package writer_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

func TestRetriesAreReportedInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.brokers.concurrentDone = true
		attempts := make(chan int, 3)
		r.cluster.onRetry = func(retry transport.Retry) {
			if retry.Attempt == 1 {
				// This is longer than all backoffs.
				time.Sleep(time.Second) // the bubble's clock
			}
			attempts <- retry.Attempt
		}
		r.brokers.first(3, reply{code: kerr.ConcurrentTransactions.Code})
		r.begin()
		r.produce(0, "a")
		r.commit()
		require.Equal(t, []int{1, 2, 3}, []int{<-attempts, <-attempts, <-attempts})
	})
}

func TestRetryHookThatFlushesDoesNotDeadlock(t *testing.T) {
	newLeader := editPartition(func(p *kmsg.ProduceResponseTopicPartition) { p.CurrentLeader.LeaderID = 2 })
	each(t, map[string]reply{
		"retried after a backoff": {code: kerr.ConcurrentTransactions.Code},
		"retried immediately":     {code: kerr.NotLeaderForPartition.Code, edit: newLeader},
	}, func(t *testing.T, rejection reply) {
		r := newRig(t)
		r.brokers.concurrentDone = true
		flushed := make(chan error)
		r.cluster.onRetry = func(transport.Retry) {
			r.produce(0, "hook")
			flushed <- r.src.Flush(bg)
		}
		r.begin()
		r.produce(0, "a") // a retry of the first batch would wait for Txn.Own
		require.NoError(t, r.src.Flush(bg))
		r.brokers.first(2, rejection) // only the second request is still to come
		r.produce(0, "b")
		require.NoError(t, <-flushed)
		r.commit()
		require.Equal(t, []string{"a", "b", "hook"}, r.brokers.values("t", 0))
	})
}

// The check for lost markers depends on the count of disruptions, which must not wait for a hook.
func TestRetriesAreCountedWhileAHookRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.brokers.concurrentDone = true
		release := make(chan struct{})
		defer close(release)
		r.cluster.onRetry = func(transport.Retry) { <-release }
		r.brokers.first(3, reply{err: errReset})
		r.begin()
		r.produce(0, "a")
		r.commit()
		require.EqualValues(t, 3, r.cluster.notedRetries.Load())
	})
}

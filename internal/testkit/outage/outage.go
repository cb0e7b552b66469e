// Package outage takes the brokers or a database away from a sample program in the middle of its work.
// [Brokers] and [Database] fail the test if the program never meets the outage.
package outage

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/txntest"
)

// Durations of outages inside testing/synctest, for programs with default settings.
const (
	// PastTimeouts outlasts a record lock, a group session and the transaction timeout.
	PastTimeouts = 70 * time.Second
	// PastRetries also outlasts the locks of a share record's five deliveries, and twice a loop's RetryFor.
	PastRetries = 3 * time.Minute
)

// Brokers makes all brokers unreachable for d, beginning with the next request that has the key.
func Brokers(t *testing.T, cluster *txntest.Cluster, key kmsg.Key, d time.Duration) {
	cut := func(key int16) *txntest.Injection {
		return cluster.Inject(txntest.Fault{Key: key, Node: txntest.AnyNode, Action: txntest.CutBefore, Times: -1})
	}
	trigger := cut(int16(key))
	var running sync.WaitGroup
	running.Go(func() {
		defer trigger.Remove()
		for trigger.Hits() == 0 {
			if !wait.Sleep(t.Context(), 10*time.Millisecond) {
				return
			}
		}
		all := cut(txntest.AnyKey)
		defer all.Remove()
		wait.Sleep(t.Context(), d)
	})
	t.Cleanup(func() {
		running.Wait()
		assert.Positive(t, trigger.Hits(), "%s requests that met the outage", key.Name())
	})
}

package transport_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// If a broker does not respond, another is tried after a second rather than after kgo's
// timeout.
func TestOtherBrokersAreTriedIfOneDoesNotRespond(t *testing.T) {
	for _, tt := range []struct {
		name  string
		key   int16
		query func(*env) error
	}{
		{"coordinators", findCoord, func(e *env) error { _, err := e.c.Coordinators(within(e.t), []string{"id"}); return err }},
		{"topics", int16(kmsg.Metadata), func(e *env) error { _, err := e.c.Topic(within(e.t), "t"); return err }},
		{"the brokers of a new lane", int16(kmsg.Metadata), func(e *env) error { return e.c.Lane().Do(within(e.t), initCall("id")).Err }},
		{"the versions of a node", int16(kmsg.Metadata), func(e *env) error { _, err := e.c.TransactionVersion(within(e.t), "id", true); return err }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			e := start(t, kgo.RequestTimeoutOverhead(10*time.Minute))
			_, err := e.c.Coordinators(within(t), []string{"other"}) // connects
			require.NoError(t, err)
			silent := e.fault(tt.key, faultnet.DelayRequest)
			begun := time.Now()
			require.NoError(t, tt.query(e))
			require.Less(t, time.Since(begun), 8*time.Second, "two seconds before the limit of a load")
			require.Equal(t, 1, silent.Hits())
			silent.Release()
		})
	}
}

package writer_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/txn/writer"
)

// problem keeps records from being written until it is solved.
type problem struct {
	begin, solve func(r *rig)
	text         string // in errors and in the log
}

var problems = map[string]problem{
	"too few replicas": {
		func(r *rig) { r.brokers.first(1000, reply{code: kerr.NotEnoughReplicas.Code}) },
		func(r *rig) { r.brokers.set(nil) }, `NOT_ENOUGH_REPLICAS`,
	},
	"no leader": {
		func(r *rig) { r.cluster.set("t", 1, -1, 2, 1) },
		func(r *rig) { r.cluster.set("t", 1, 1, 2, 1) }, `LEADER_NOT_AVAILABLE`,
	},
	"no topic": {
		func(r *rig) { r.cluster.remove("t") },
		func(r *rig) { r.cluster.set("t", 1, 1, 2, 1) }, `UNKNOWN_TOPIC_OR_PARTITION`,
	},
	"no response": {func(r *rig) { r.brokers.delay = 20 * time.Second }, func(*rig) {}, `no response from broker 1`},
}

// The error of a wait that has ended says what it was for.
func TestErrorOfAWaitHasTheReason(t *testing.T) {
	for name, wait := range map[string]func(ctx context.Context, r *rig) error{
		"Commit":                func(ctx context.Context, r *rig) error { return r.session.commit(ctx) },
		"Flush":                 func(ctx context.Context, r *rig) error { return r.src.Flush(ctx) },
		"ProduceSync":           func(ctx context.Context, r *rig) error { return r.src.ProduceSync(ctx, rec(0, "b")).FirstErr() },
		"RecordDeliveryTimeout": func(_ context.Context, r *rig) error { return r.session.commit(bg) },
	} {
		t.Run(name, func(t *testing.T) {
			each(t, problems, func(t *testing.T, problem problem) {
				r := newRig(t, unknownRetries(-1), func(_ *rig, o *writer.Options) { o.RecordTimeout = 15 * time.Second })
				problem.begin(r)
				r.begin()
				ctx, cancel := context.WithTimeout(bg, 3*time.Second)
				defer cancel()
				r.produce(0, "a")
				err := wait(ctx, r)
				if name == "RecordDeliveryTimeout" {
					require.ErrorIs(t, err, kgo.ErrRecordTimeout)
				} else {
					require.ErrorIs(t, err, context.DeadlineExceeded)
				}
				for _, part := range []string{problem.text, `topic "t"`} {
					require.Equal(t, 1, strings.Count(err.Error(), part), err.Error())
				}
				require.NotContains(t, err.Error(), "\n")
				r.abort()
				bubble.Pass(time.Minute) // the late responses
			})
		})
	}
}

// The log says that records wait for long, and when they no longer do.
func TestLongWaitsAreLogged(t *testing.T) {
	each(t, problems, func(t *testing.T, problem problem) {
		r := newRig(t, unknownRetries(-1))
		problem.begin(r)
		r.begin()
		r.produce(0, "a")
		bubble.Pass(4 * time.Second)
		require.Empty(t, r.cluster.log.aboveDebug())
		bubble.Pass(8 * time.Second)
		lines := r.cluster.log.aboveDebug()
		require.Len(t, lines, 1)
		for _, part := range []string{"[WARN] still waiting for records to be written; transactional_id: fake", problem.text, `topic "t"`} {
			require.Contains(t, lines[0], part)
		}
		problem.solve(r)
		r.commit()
		lines = r.cluster.log.aboveDebug()
		require.Len(t, lines, 2)
		require.Contains(t, lines[1], "[INFO] no longer waiting for records to be written")
	})
}

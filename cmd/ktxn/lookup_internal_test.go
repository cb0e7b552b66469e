package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

// Each command runs once for each of its coordinator lookups, whose connection then breaks.
func TestCommandsRetryEachCoordinatorLookup(t *testing.T) {
	t.Parallel()
	for _, command := range []string{
		"list", "describe id", "hanging out", "hanging --group billing", "claims bump workers --dry-run",
	} {
		t.Run(command, func(t *testing.T) {
			t.Parallel()
			k := embeddedHangKit(t)
			k.expect(t, exitOK, "claims", "create")
			w := k.writer("id")
			k.begin(w, "")
			require.NoError(t, w.ProduceSync(t.Context(), emptyClaim("workers")).FirstErr())
			k.end(w, kgo.TryCommit)
			k.await("the markers are written", func() bool { return strings.Contains(k.expect(t, exitOK, "list").stdout, "CompleteCommit") })
			require.NoError(t, kadm.NewClient(k.client()).CommitAllOffsets(t.Context(), "billing", kadm.Offsets{"out": {0: {Topic: "out", LeaderEpoch: -1}}}))

			args := strings.Fields(command)
			healthy := k.expect(t, exitOK, args...)
			for skip := 0; ; skip++ {
				cut := k.fake.Inject(txntest.Fault{Key: int16(kmsg.FindCoordinator), Node: txntest.AnyNode, Skip: skip, Action: txntest.CutBefore})
				require.Equal(t, healthy, k.expect(t, exitOK, args...), "lookup %d", skip)
				if cut.Hits() == 0 { // it has no further lookup; their number varies with timing
					require.Positive(t, skip)
					return
				}
			}
		})
	}
}

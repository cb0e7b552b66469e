package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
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
			k.writer("id")
			k.expect(t, exitOK, "claims", "create")
			require.NoError(t, kadm.NewClient(k.client()).CommitAllOffsets(t.Context(), "billing", kadm.Offsets{"out": {0: {Topic: "out", LeaderEpoch: -1}}}))

			const lookup = int16(kmsg.FindCoordinator)
			args, before := strings.Fields(command), k.fake.Requests(lookup)
			healthy := k.expect(t, exitOK, args...)
			lookups := k.fake.Requests(lookup) - before
			require.Positive(t, lookups)
			for skip := range lookups {
				cut := k.fake.Inject(txntest.Fault{Key: lookup, Node: txntest.AnyNode, Skip: skip, Action: txntest.CutBefore})
				require.Equal(t, healthy, k.expect(t, exitOK, args...), "lookup %d", skip)
				require.Equal(t, 1, cut.Hits())
			}
		})
	}
}

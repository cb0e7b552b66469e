package inboxtest_test

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
)

// buildCommand returns the path of the ktxn command.
func buildCommand(t *testing.T) string {
	t.Helper()
	ktxn := filepath.Join(t.TempDir(), "ktxn")
	out, err := exec.CommandContext(t.Context(), "go", "build", "-C", "../../..", "-o", ktxn, "./cmd/ktxn").CombinedOutput()
	require.NoError(t, err, "%s", out)
	return ktxn
}

// A replayed record has a new offset, so an inbox alone would apply it again.
func TestReplayForOneServiceHasEachEffectOnceInBoth(t *testing.T) {
	t.Parallel()
	kafkatest.Needs(t, kafkatest.ShareGroups)
	c := kafkatest.Shared(t, kafkatest.Latest())
	ktxn := buildCommand(t)

	for name, billingShares := range map[string]bool{"for a consumer group": false, "for a share group": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			orders := kafkatest.Topic(t, c, 2)
			service := func(isShare bool) *loopKit {
				k := &loopKit{kit: newKit(t, dbtest.New(t, dbtest.Postgres)), isShare: isShare, partitions: 2}
				k.group, k.in, k.letters = kafkatest.UniqueID(t), orders, kafkatest.Topic(t, c, 1)
				k.claimLog = kafkatest.UniqueID(t) // other packages expect this cluster to lack the default one
				k.connect(c.Opts())
				k.configure()
				return k
			}
			billing, shipping := service(billingShares), service(!billingShares)
			billing.produce(20)
			ships := shipping.start(shipping.handler(apply))
			billing.start(billing.handler(failing(inbox.Reject(errBad), 3, 8, 9))).finish()
			require.ElementsMatch(t, []int{3, 8, 9}, billing.committed(billing.letters))
			_, err := readback.GroupOffset(t.Context(), billing.raw, billing.group, orders) // waits for a consumer group's marker
			require.NoError(t, err)

			out, err := exec.CommandContext(t.Context(), ktxn, "--brokers", strings.Join(c.Seeds(), ","), "dlq", "replay", billing.letters, "--yes").CombinedOutput()
			require.NoError(t, err, "%s", out)
			billing.produce(2)
			billing.start(billing.handler(apply)).awaitRecords(3 + 2)
			ships.awaitRecords(20 + 3 + 2)
			require.ElementsMatch(t, upTo(22), billing.effects())
			require.ElementsMatch(t, upTo(22), shipping.effects())
		})
	}
}

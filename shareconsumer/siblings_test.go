package shareconsumer_test

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/shareconsumer"
)

// The test runs in a process of its own, where no consumer has polled.
func TestCloseBeforeAnyPollOfTheProcess(t *testing.T) {
	const alone = "KTXN_TEST_ALONE"
	if os.Getenv(alone) != "" {
		embedded(t, func(k *kit) {
			require.NoError(k, k.consumer().Close(k.Ctx()))
		})
		return
	}
	t.Parallel()
	self, err := os.Executable()
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), self, "-test.run=^TestCloseBeforeAnyPollOfTheProcess$")
	cmd.Env = append(os.Environ(), alone+"=1")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
}

func TestMemberWithAClosedClientRejectsNobody(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.write("0")
		c, s := k.member("a")
		k.poll(c, 1)
		s.Client().Close()
		k.write("1")
		k.poll(k.consumer(), 1)
	})
}

func TestMemberWithAMissingClaimLogRejectsNobody(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.makeProgress()
		k.write("0")
		_, err := k.consumer(shareconsumer.ClaimLog("missing")).Poll(k.Ctx(), 1)
		require.ErrorContains(k, err, "does not exist")
		c, _ := k.member("a")
		k.poll(c, 1)
	})
}

// Another cluster has a group of the same name, and is down.
func TestMemberOnAnotherClusterRejectsNobody(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		other := inMemoryKit(k.T)
		other.group = k.group
		other.config("share.auto.offset.reset", "earliest")
		other.write("0")
		other.poll(other.consumer(), 1)
		other.emb.Close()
		defer other.nc.Close() // or the consumer's Close waits for the cluster
		k.write("0")
		c, _ := k.member("a")
		k.poll(c, 1)
	})
}

func TestMemberWithAClaimLogRejectsAllOtherKinds(t *testing.T) {
	embeddedClaims(t, func(k *claimKit) {
		k.write("0")
		plain := k.consumer()
		k.poll(plain, 1)
		k.write("1")
		c, _ := k.member("a")
		k.poll(c, 1)
		require.NoError(k, shareconsumer.CreateClaimLog(k.Ctx(), k.nc, "second", nil))
		for _, other := range []*shareconsumer.Consumer{plain, k.consumer(shareconsumer.ClaimLog("second"))} {
			_, err := other.Poll(k.Ctx(), 1)
			require.ErrorContains(k, err, "all members must use the same")
		}
	})
}

package kafkatest_test

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

func TestEnvironmentChoosesTheRelease(t *testing.T) {
	for version, losesMarkers := range map[string]bool{"2.8.2": false, "4.2.2": false, "4.3.2": true, "4.4.0": true, "4.5.0": false} {
		t.Setenv("KTXN_KAFKA_VERSION", version)
		require.Equal(t, version, kafkatest.ThreeNodes().Version)
		require.Equal(t, losesMarkers, kafkatest.Latest().Has(kafkatest.LostMarkers), version)
	}
}

func TestSkipSaysWhatTheReleaseLacks(t *testing.T) {
	kafkatest.Require(t)
	for _, tt := range []struct{ version, test, want string }{
		{"2.8.2", "TestPreparedSpecExposesTwoPhaseCommit", `(?s)needs two-phase commit, as in Kafka 4.1 but not in 2.8.2.*--- SKIP`},
		{"4.2.2", "TestKafka39", `(?s)runs on Kafka 3.9.1 only.*--- SKIP`},
		{"4.2", "TestKafka39", `(?s)KTXN_KAFKA_VERSION.*not of the form.*--- FAIL`},
	} {
		cmd := exec.CommandContext(bounded(t), os.Args[0], "-test.v", "-test.run=^"+tt.test+"$")
		cmd.Env = append(os.Environ(), "KTXN_KAFKA_VERSION="+tt.version)
		out, _ := cmd.CombinedOutput()
		require.Regexp(t, tt.want, string(out))
	}
}

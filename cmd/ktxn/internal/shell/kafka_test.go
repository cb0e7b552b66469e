package shell_test

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/shell"
)

func TestSecuredToolRunsOnlyWithAnAdminConfig(t *testing.T) {
	if _, err := exec.LookPath("sh"); err != nil {
		t.Skip("install sh to run this test")
	}
	line := shell.KafkaTools{Brokers: []string{"[::1]:9092", "b:9092"}, IsSecured: true}.Command("tool", "upgrade", "a b")
	run := func(config string) (string, error) {
		out, err := exec.CommandContext(t.Context(), "sh", "-c", `tool() { printf '%s|' "$@"; }; ADMIN_CONFIG=`+shell.Join(config)+"; "+line).Output()
		return string(out), err
	}
	out, err := run("my admin.properties")
	require.NoError(t, err)
	require.Equal(t, "--bootstrap-server|[::1]:9092,b:9092|--command-config|my admin.properties|upgrade|a b|", out)
	out, err = run("")
	require.Error(t, err)
	require.Empty(t, out)
}

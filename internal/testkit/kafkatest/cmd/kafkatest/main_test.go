package main

import (
	"bytes"
	"context"
	"io"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

// asCommand makes the test binary run the command, which saves compiling it.
const asCommand = "KTXN_KAFKATEST_COMMAND"

func TestMain(m *testing.M) {
	if os.Getenv(asCommand) != "" {
		main()
	}
	goleak.VerifyTestMain(m)
}

func newCommand(t *testing.T, args ...string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	self, err := os.Executable()
	require.NoError(t, err)
	cmd := exec.CommandContext(ctx, self, args...)
	cmd.Env = append(os.Environ(), asCommand+"=1")
	return cmd
}

func TestExecGivesTheServerAndTheCode(t *testing.T) {
	cmd := newCommand(t, "exec", "--", "sh", "-c", "echo addr=$KTXN_KAFKATEST; cat; exit 7")
	cmd.Stdin = strings.NewReader("input\n")
	out, err := cmd.Output()
	var exit *exec.ExitError
	require.ErrorAs(t, err, &exit)
	require.Equal(t, 7, exit.ExitCode())
	require.Regexp(t, `^addr=127\.0\.0\.1:\d+\ninput\n$`, string(out))

	require.NoError(t, newCommand(t, "exec", "true").Run())
	require.ErrorAs(t, newCommand(t, "exec", "--", "no-such-command").Run(), &exit)
	require.Equal(t, 125, exit.ExitCode())
}

func TestRunEndsWithASignal(t *testing.T) {
	kafkatest.Require(t)
	cmd := newCommand(t, "run", "-transaction-version", "0")
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	var said bytes.Buffer
	cmd.Stderr = &said
	require.NoError(t, cmd.Start())
	seed := readLine(t, out)
	conn, err := net.Dial("tcp", seed)
	require.NoError(t, err)
	defer conn.Close()
	require.NoError(t, cmd.Process.Signal(os.Interrupt))
	require.NoError(t, cmd.Wait())
	require.Contains(t, said.String(), "kafka "+kafkatest.Version())
	if kafkatest.Latest().Has(kafkatest.TV2) { // earlier releases have no such setting
		require.Contains(t, said.String(), "transaction.version=0")
	}
	_, err = net.Dial("tcp", seed)
	require.Error(t, err)
}

func TestMisuse(t *testing.T) {
	for name, c := range map[string]struct {
		args []string
		code int
	}{
		"nothing":      {nil, 2},
		"no command":   {[]string{"exec", "--"}, 2},
		"unknown":      {[]string{"walk"}, 2},
		"help":         {[]string{"run", "-h"}, 0},
		"unknown flag": {[]string{"run", "-x"}, 125},
		"bad delay":    {[]string{"run", "-round-trip", "-1ms"}, 125},
		"bad version":  {[]string{"run", "-version", "nonsense"}, 125},
	} {
		t.Run(name, func(t *testing.T) {
			cmd := newCommand(t, c.args...)
			_ = cmd.Run()
			require.Equal(t, c.code, cmd.ProcessState.ExitCode())
		})
	}
}

func TestHelp(t *testing.T) {
	for _, args := range [][]string{{"-h"}, {"--help"}, {"help"}, {"exec", "-h"}} {
		out, err := newCommand(t, args...).Output()
		require.NoError(t, err, args)
		for _, name := range []string{"run [flags]", "exec -- CMD ARGS"} {
			require.Regexp(t, `(?m)^  kafkatest `+regexp.QuoteMeta(name)+`  +\w+`, string(out), args)
		}
	}
}

// readLine reads one line and leaves the rest.
func readLine(t *testing.T, r io.Reader) string {
	t.Helper()
	var line []byte
	for b := make([]byte, 1); ; {
		n, err := r.Read(b)
		if n == 1 && b[0] == '\n' || err != nil {
			return string(line)
		}
		line = append(line, b[:n]...)
	}
}

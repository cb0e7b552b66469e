package testkit_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// script runs ./test. Either the arguments or [fakeGo] must keep it from building anything.
func script(t *testing.T, args ...string) (string, int) {
	t.Helper()
	_, err := os.Stat("../../test") // so that go test does not take a cached result after a change
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), "../../test", args...)
	out, _ := cmd.CombinedOutput()
	require.NotNil(t, cmd.ProcessState, "the script was started")
	return string(out), cmd.ProcessState.ExitCode()
}

func TestScriptRefusesABareWord(t *testing.T) {
	for _, args := range [][]string{{"heartbeat"}, {"-v", "heartbeat"}, {"-run=X", "heartbeat"}, {"-run", "X", "./producer", "heartbeat"}} {
		out, code := script(t, args...)
		require.Equal(t, 2, code, args)
		require.Equal(t, "./test: heartbeat is no package: ./heartbeat is one of this module, -run heartbeat selects tests\n", out)
	}
}

func TestScriptRefusesAShardThatWouldRunNothing(t *testing.T) {
	for _, args := range [][]string{{"-shard=0/4"}, {"-all", "-shard=5/4"}, {"-shard=2"}, {"-shard=2/4", "./producer"}} {
		out, code := script(t, args...)
		require.Equal(t, 2, code, args)
		require.Contains(t, out, "such as -shard=2/4")
	}
}

func TestScriptShowsItsUsage(t *testing.T) {
	for _, args := range [][]string{{"-h"}, {"--help"}, {"./producer", "-run", "X", "-help"}} {
		out, code := script(t, args...)
		require.Zero(t, code)
		require.Regexp(t, `^The tests of all modules, .*\n\n  \./test -short  +no server`, out)
		require.NotContains(t, out, "set -euo")
	}
}

// fakeGo stands for the go command. It prints the arguments of go test, and builds tools that only pass them on.
// Its go test also prints the variable EVENTS.
const fakeGo = `#!/bin/sh
case $1 in
  test) echo "go $*"; printf '%s' "$EVENTS" ;;
  install) printf '#!/bin/sh\ncat' >"$GOBIN/gotestsum"; chmod +x "$GOBIN/gotestsum" ;;
  build) printf '#!/bin/sh\necho supervised; shift 2; "$@"' >"$3/kafkatest"; chmod +x "$3/kafkatest" ;;
  list) printf 'github.com/ktxn/ktxn/%s\n' state examples/totals bench/report e2e ;;
esac`

func useFakeGo(t *testing.T) {
	bin := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(bin, "go"), []byte(fakeGo), 0o700))
	t.Setenv("PATH", bin+string(filepath.ListSeparator)+os.Getenv("PATH"))
	t.Setenv("COVERPROFILE", "")
}

func TestScriptRunsLessOnlyWithShort(t *testing.T) {
	useFakeGo(t)
	for _, want := range []struct {
		args, seed, seeds       string
		isSupervised, usesCache bool
		lastPackage             string
	}{
		{args: "", isSupervised: true, lastPackage: "work"},
		{args: "-all", isSupervised: true, lastPackage: "work"},
		{args: "-short", usesCache: true, lastPackage: "github.com/ktxn/ktxn/state"},
		{args: "-short", seed: "17", usesCache: true, lastPackage: "github.com/ktxn/ktxn/state"},
		{args: "-short", seed: "fresh", lastPackage: "github.com/ktxn/ktxn/state"},
		{args: "-short", seeds: "500", lastPackage: "github.com/ktxn/ktxn/state"},
		{args: "-short -run Embedded", usesCache: true, lastPackage: "work"},
		{args: "-short ./e2e", usesCache: true, lastPackage: "./e2e"},
	} {
		t.Setenv("KTXN_SEED", want.seed)
		t.Setenv("KTXN_SEEDS", want.seeds)
		out, code := script(t, strings.Fields(want.args)...)
		require.Zero(t, code, out)
		assert.Equal(t, want.isSupervised, strings.Contains(out, "supervised"), out)
		assert.Equal(t, want.usesCache, !strings.Contains(out, "-count=1"), out)
		assert.Contains(t, out, " "+want.lastPackage+"\n")
	}
}

func TestScriptRunsEverySkippedCaseOrFails(t *testing.T) {
	useFakeGo(t)
	const (
		startsA = `{"Action":"run","Package":"github.com/ktxn/ktxn/e2e","Test":"TestA/\"1\"\u003c2\u00263"}` + "\n"
		startsB = `{"Action":"run","Package":"github.com/ktxn/ktxn/state","Test":"TestB"}` + "\n"
		caseA   = `e2e TestA/"1"<2&3` + "\n"
	)
	skipped := filepath.Join(t.TempDir(), "skipped")
	require.NoError(t, os.WriteFile(skipped, []byte(caseA+"state TestB\n"), 0o600))

	t.Setenv("EVENTS", startsA+startsB)
	out, code := script(t, "-only="+skipped)
	require.Zero(t, code, out)
	require.Contains(t, out, "1h github.com/ktxn/ktxn/state github.com/ktxn/ktxn/e2e\n", "only their packages")

	t.Setenv("EVENTS", startsB)
	out, code = script(t, "-only="+skipped)
	require.Equal(t, 1, code, out)
	require.Contains(t, out, "\n"+caseA+"These cases have not run")
}

func TestScriptSumsUpTheRun(t *testing.T) {
	const events = `{"Action":"start","Package":"github.com/ktxn/ktxn/a"}
{"Action":"start","Package":"github.com/ktxn/ktxn/b"}
{"Action":"output","Package":"github.com/ktxn/ktxn/a","Test":"TestX","Output":"    a_test.go:1: KTXN_SEED=1\n"}
{"Action":"output","Package":"github.com/ktxn/ktxn/a","Test":"TestX","Output":"    a_test.go:2: install \"mariadb\"\n"}
{"Action":"output","Package":"github.com/ktxn/ktxn/b","Test":"TestX","Output":"    b_test.go:3: needs a broker\n"}
{"Action":"output","Package":"github.com/ktxn/ktxn/a","Test":"TestX","Output":"--- SKIP: TestX (0.00s)\n"}
{"Action":"skip","Package":"github.com/ktxn/ktxn/a","Test":"TestX"}
{"Action":"skip","Package":"github.com/ktxn/ktxn/b","Test":"TestX"}
{"Action":"output","Package":"github.com/ktxn/ktxn/b","Test":"TestY","Output":"    b_test.go:9: install \"mariadb\"\n"}
{"Action":"skip","Package":"github.com/ktxn/ktxn/b","Test":"TestY"}
{"Action":"pass","Package":"github.com/ktxn/ktxn/a","Test":"TestZ"}
{"Action":"fail","Package":"github.com/ktxn/ktxn/b","Test":"TestZ"}
{"Action":"pass","Package":"github.com/ktxn/ktxn/a"}
`
	program, err := os.ReadFile("../../.ci/tally.awk")
	require.NoError(t, err)
	for show, want := range map[string]string{
		"progress": "1 passed, 1 failed; running b\n",
		"skips":    "    2 skipped: install \"mariadb\"\n    1 skipped: needs a broker\n",
	} {
		awk := exec.CommandContext(t.Context(), "awk", "-v", "show="+show, string(program))
		awk.Stdin = strings.NewReader(events)
		out, err := awk.CombinedOutput()
		require.NoError(t, err, "%s", out)
		require.Equal(t, want, string(out))
	}
}

package main

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// result is what a run of the command has left.
type result struct {
	code           int
	stdout, stderr string
}

// invocation is the surroundings of a run.
type invocation struct {
	seeds []string // passed as --brokers, if any
	stdin string
	env   map[string]string

	isInteractive bool
}

func (in invocation) run(t *testing.T, args ...string) result {
	t.Helper()
	if len(in.seeds) > 0 {
		args = append([]string{"--brokers", strings.Join(in.seeds, ",")}, args...)
	}
	var stdout, stderr strings.Builder
	a := &app{stdin: strings.NewReader(in.stdin), stdout: &stdout, stderr: &stderr, getenv: func(name string) string { return in.env[name] }, isInteractive: in.isInteractive}
	r := result{code: a.run(t.Context(), args)}
	r.stdout, r.stderr = stdout.String(), stderr.String()
	t.Logf("$ ktxn %s\n%.2000s%.2000s(exit code %d)", strings.Join(args, " "), r.stdout, r.stderr, r.code)
	return r
}

// expect runs the command and requires an exit code.
func (in invocation) expect(t *testing.T, code int, args ...string) result {
	t.Helper()
	r := in.run(t, args...)
	require.Equal(t, code, r.code, r.stderr)
	return r
}

// decodeLines decodes the output of -o json.
func decodeLines[T any](t *testing.T, stdout string) (rows []T) {
	t.Helper()
	for line := range strings.Lines(stdout) {
		var row T
		require.NoError(t, json.Unmarshal([]byte(line), &row), line)
		rows = append(rows, row)
	}
	return rows
}

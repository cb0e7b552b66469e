package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/txntest"
)

func TestMistypedCommandGetsASuggestion(t *testing.T) {
	require.Contains(t, invocation{}.expect(t, exitUsage, "hangng").stderr, "Did you mean this? hanging\n")
}

func TestMistypedIDInARowGetsAHint(t *testing.T) {
	in := invocation{seeds: txntest.NewCluster(t).ListenAddrs(), stdin: "Orders-0 1 0\n"}
	require.Contains(t, in.expect(t, exitUnknown, "commit", "--dry-run").stdout, "misspelled")
}

func TestVersionNeedsNoCluster(t *testing.T) {
	text := invocation{}.expect(t, exitOK, "version").stdout
	require.Equal(t, invocation{}.expect(t, exitOK, "--version").stdout, text)
	rows := decodeLines[map[string]string](t, invocation{}.expect(t, exitOK, "version", "-o", "json").stdout)
	require.Equal(t, "ktxn version "+rows[0]["version"]+"\n", text)
}

package testkit

import (
	"os"
	"testing"
)

// Recompiles skips a test that compiles the module again, which takes minutes, unless .ci/recompile runs it.
// That script finds the tests by this call.
func Recompiles(tb testing.TB) {
	tb.Helper()
	if os.Getenv("KTXN_RECOMPILE") == "" {
		tb.Skip("compiles the module again: run .ci/recompile")
	}
}

package tier

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
)

// Each of these variables names a file with a line for each case: its package's directory, a space and its name.
const (
	// notesEnv is where the Standard tier notes the cases that it skips for lack of a shared server.
	notesEnv = "KTXN_SKIPPED"
	// onlyEnv selects the Skipped tier, and has the cases to run.
	onlyEnv = "KTXN_ONLY"
)

// noteCase appends a line in one write, because the tests of all packages share the file.
func noteCase(tb testing.TB) {
	tb.Helper()
	path := os.Getenv(notesEnv)
	if path == "" {
		return
	}
	notes, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		tb.Fatal(err)
	}
	defer notes.Close()
	if _, err := fmt.Fprintln(notes, thisPackage(), tb.Name()); err != nil {
		tb.Fatal(err)
	}
}

// runOnlyNotedCases sets -run in the Skipped tier. The flag is not passed by ./test, because the names of all
// packages are too long for one argument.
func runOnlyNotedCases() {
	path, run := os.Getenv(onlyEnv), flag.Lookup("test.run").Value
	if path == "" || run.String() != "" {
		return
	}
	notes, err := os.ReadFile(path)
	if err != nil {
		panic(err) //nolint:forbidigo // there is no test to fail yet
	}
	var patterns []string
	for line := range strings.SplitSeq(string(notes), "\n") {
		if name, isHere := strings.CutPrefix(line, thisPackage()+" "); isHere {
			patterns = append(patterns, "^"+strings.ReplaceAll(regexp.QuoteMeta(name), "/", "$/^")+"$")
		}
	}
	_ = run.Set(strings.Join(patterns, "|")) // a string flag takes any value
}

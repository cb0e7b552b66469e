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
	// kafkaEnv is where any tier notes the test functions that ask for a real Kafka.
	kafkaEnv = "KTXN_KAFKA_TESTS"
	// onlyEnv has the only cases to run. It selects the Skipped tier, unless the tier is All.
	onlyEnv = "KTXN_ONLY"
)

// AsksForKafka notes the test's function as one to repeat on other Kafka releases. It notes no subtest, because
// their names and their number depend on the release. Call it before anything that may skip the test.
func AsksForKafka(tb testing.TB) {
	tb.Helper()
	function, _, _ := strings.Cut(tb.Name(), "/")
	note(tb, os.Getenv(kafkaEnv), function)
}

// note appends a line in one write, because the tests of all packages share the file. path may be empty.
func note(tb testing.TB, path, name string) {
	tb.Helper()
	if path == "" {
		return
	}
	notes, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		tb.Fatal(err)
	}
	defer notes.Close()
	if _, err := fmt.Fprintln(notes, thisPackage(), name); err != nil {
		tb.Fatal(err)
	}
}

// runOnlyNotedCases sets -run to the cases in onlyEnv. The flag is not passed by ./test, because the names of all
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

// Package tier decides which tests run, and how many of their cases.
//
//	tier      command               servers                    long tests  seeds    embedded fault tables
//	Short     ./test -short         none                       no          a tenth  a sample
//	Standard  ./test                one Kafka node, for a few  yes         all      complete
//	Skipped   ./test -only=FILE     those that tests share     yes         all      complete
//	All       ./test -all           also a test's own          yes         all      complete
//
// Skipped runs only the cases that Standard has skipped for lack of a shared server, so that .ci/run runs no case
// twice. Plain go test is Standard, unless it has -short or KTXN_TIER is "all".
//
// All can be limited to noted cases too. .ci/nightly does that on other Kafka releases: see [AsksForKafka].
//
// A test that -run names runs with all of its cases, whatever the tier. Only -short still starts no server.
//
// Tests have no conditions of their own. The kits ask this package before they start a server, draw seeds or
// run a table, and lists.go names the exceptions.
package tier

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
)

const env = "KTXN_TIER"

// rules is a row of the table above.
type rules struct {
	servers reach
	// isSample leaves out the long tests, most seeds and most cells.
	isSample bool
}

// reach is which of the tests that need a server run.
type reach int

const (
	noServer reach = iota
	oneNode
	sharedServers
	allServers
)

// current needs the parsed flags.
func current() rules {
	isNamed := flag.Lookup("test.run").Value.String() != ""
	switch name := os.Getenv(env); {
	case testing.Short():
		return rules{servers: noServer, isSample: !isNamed}
	case os.Getenv(onlyEnv) != "" && name != "all":
		return rules{servers: sharedServers}
	case isNamed, name == "all":
		return rules{servers: allServers}
	case name != "": // or a typo would pass with fewer tests
		panic(fmt.Sprintf(`%s=%q is no tier: use "all", or unset it`, env, name)) //nolint:forbidigo // there may be no test to fail
	}
	return rules{servers: oneNode}
}

// NeedsOwnServer skips a test that starts a cluster or a database server for itself alone, except in the All tier.
func NeedsOwnServer(tb testing.TB) {
	tb.Helper()
	skipWithoutServers(tb)
	if current().servers != allServers {
		tb.Skip("needs a server of its own: run ./test -all, or name the test with -run")
	}
}

// NeedsSharedServer skips a test that uses a Kafka or a database server together with other tests, unless the tier
// has those.
func NeedsSharedServer(tb testing.TB) {
	tb.Helper()
	skipWithoutServers(tb)
	servers := current().servers
	if servers == allServers {
		return
	}
	if isListed(longServerWaits, tb.Name()) {
		tb.Skip("waits long for a server: run ./test -all, or name the test with -run")
	}
	if servers == oneNode {
		note(tb, os.Getenv(notesEnv), tb.Name())
		tb.Skip("needs a shared server: run .ci/run test, or name the test with -run")
	}
}

// NeedsTheNode is [NeedsSharedServer] for a test that needs only the Kafka node with default settings. The tests
// of the main features get that node in the Standard tier too.
func NeedsTheNode(tb testing.TB) {
	tb.Helper()
	if current().servers != oneNode || !isListed(mainFeatures, tb.Name()) {
		NeedsSharedServer(tb)
	}
}

func skipWithoutServers(tb testing.TB) {
	tb.Helper()
	if current().servers == noServer {
		tb.Skip("needs a server: run without -short")
	}
}

// NeedsNoRaceDetector skips a measurement under the race detector, even if -run names it. The detector
// schedules goroutines differently, and multiplies the CPU time.
func NeedsNoRaceDetector(tb testing.TB) {
	tb.Helper()
	if hasRaceDetector {
		tb.Skip("is a measurement: run ./test without -race and -all")
	}
}

// HasJitter reports whether .ci/jitter runs the tests. Like the race detector, it schedules goroutines differently.
func HasJitter() bool { return os.Getenv("KTXN_JITTER") != "" }

// Seeds returns how many of a randomized test's seeds run.
func Seeds(all uint64) uint64 {
	if current().isSample {
		return max(1, all/10)
	}
	return all
}

// Cells returns the cells that run of a large table. The sample has every seventh, so that its faults vary from one
// scenario to the next.
func Cells[T any](all []T) []T {
	if !current().isSample {
		return all
	}
	var sample []T
	for i := 0; i < len(all); i += 7 {
		sample = append(sample, all[i])
	}
	return sample
}

// Main selects the package's tests that the tier runs. kafkatest.Main calls it, and another package that has long
// tests or uses a shared server does so in TestMain:
//
//	func TestMain(m *testing.M) { goleak.VerifyTestMain(tier.Main(m)) }
func Main(m *testing.M) *testing.M {
	flag.Parse()
	skipLongTests()
	runOnlyNotedCases()
	return m
}

func skipLongTests() {
	long := longTests[thisPackage()]
	if !current().isSample || len(long) == 0 {
		return
	}
	skip, pattern := flag.Lookup("test.skip").Value, "^("+strings.Join(long, "|")+")$"
	if users := skip.String(); users != "" {
		pattern += "|" + users
	}
	_ = skip.Set(pattern) // a string flag takes any value
}

// Package tier decides which tests run, and how many of their cases.
//
//	tier      command        servers                     long scenarios  seeds    embedded fault tables
//	Short     ./test -short  none                        no              a tenth  a sample
//	Standard  ./test         one Kafka node, for a few   yes             all      complete
//	Gate      ./test -gate   all but the third backend   no              a tenth  a sample
//	All       ./test -all    every one                   yes             all      complete
//
// Short also leaves out the few tests that wait long on the real clock. Only All has those that wait long for a server.
//
// Gate and All have the race detector. .ci/run runs Standard and Gate, and the nightly run All. Plain go test
// is Standard, unless it has -short or KTXN_TIER is "gate" or "all".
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
	servers      reach
	skipsLong    bool
	skipsWaits   bool
	hasFewSeeds  bool
	samplesCells bool
}

// reach is which of the tests that need a server run.
type reach int

const (
	noServer reach = iota
	oneNode
	twoBackends
	allServers
)

var (
	short  = rules{servers: noServer, skipsLong: true, skipsWaits: true, hasFewSeeds: true, samplesCells: true}
	byName = map[string]rules{
		"":     {servers: oneNode},
		"gate": {servers: twoBackends, skipsLong: true, hasFewSeeds: true, samplesCells: true},
		"all":  {servers: allServers},
	}
)

// current needs the parsed flags.
func current() rules {
	switch isNamed := flag.Lookup("test.run").Value.String() != ""; {
	case isNamed && testing.Short():
		return rules{servers: noServer}
	case isNamed:
		return byName["all"]
	case testing.Short():
		return short
	}
	r, ok := byName[os.Getenv(env)]
	if !ok { // or a typo would pass with fewer tests
		panic(fmt.Sprintf(`%s=%q is no tier: use "gate" or "all", or unset it`, env, os.Getenv(env))) //nolint:forbidigo // there may be no test to fail
	}
	return r
}

// NeedsServer skips a test that starts Kafka, a database server or another program, unless the tier has servers.
func NeedsServer(tb testing.TB) {
	tb.Helper()
	switch servers := current().servers; {
	case isListed(longScenarios, tb.Name()):
		tb.Fatal("the gate would never run this test on a server: take it off tier's long scenarios")
	case servers == noServer:
		tb.Skip("needs a server: run without -short")
	case servers == oneNode:
		tb.Skip("needs a server: run ./test -all, or name the test with -run")
	case servers == twoBackends && strings.Contains(tb.Name()+"/", "/"+thirdBackend):
		tb.Skip("repeats a test on the third backend: run ./test -all")
	case servers == twoBackends && isListed(longServerWaits, tb.Name()):
		tb.Skip("waits long for a server: run ./test -all, or name the test with -run")
	}
}

// NeedsTheNode is [NeedsServer] for a test that needs only the shared Kafka node with default settings. The
// tests of the main features get that node in the Standard tier too.
func NeedsTheNode(tb testing.TB) {
	tb.Helper()
	if current().servers != oneNode || !isListed(mainFeatures, tb.Name()) {
		NeedsServer(tb)
	}
}

// NeedsNoRaceDetector skips a measurement under the race detector, even if -run names it. The detector
// schedules goroutines differently, and multiplies the CPU time.
func NeedsNoRaceDetector(tb testing.TB) {
	tb.Helper()
	if hasRaceDetector {
		tb.Skip("is a measurement: run ./test without -race, -gate and -all")
	}
}

// Seeds returns how many of a randomized test's seeds run.
func Seeds(all uint64) uint64 {
	if current().hasFewSeeds {
		return max(1, all/10)
	}
	return all
}

// Cells returns the cells that run of a large table on the embedded cluster. The sample has every seventh, so that
// its faults vary from one scenario to the next. Do not pass it a table on a real server: the Standard tier skips
// those, so the gate must run all of their cells.
func Cells[T any](all []T) []T {
	if !current().samplesCells {
		return all
	}
	var sample []T
	for i := 0; i < len(all); i += 7 {
		sample = append(sample, all[i])
	}
	return sample
}

// Main leaves out the package's long scenarios and long waits if the tier has none. kafkatest.Main calls it, and
// another package that has such tests does so in TestMain:
//
//	func TestMain(m *testing.M) { goleak.VerifyTestMain(tier.Main(m)) }
func Main(m *testing.M) *testing.M {
	flag.Parse()
	skipLongTests()
	return m
}

func skipLongTests() {
	var long []string
	if current().skipsLong {
		long = append(long, longScenarios[thisPackage()]...)
	}
	if current().skipsWaits {
		long = append(long, longWaits[thisPackage()]...)
	}
	if len(long) == 0 {
		return
	}
	skip, pattern := flag.Lookup("test.skip").Value, "^("+strings.Join(long, "|")+")$"
	if users := skip.String(); users != "" {
		pattern += "|" + users
	}
	_ = skip.Set(pattern) // a string flag takes any value
}

package tier

import (
	"bytes"
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// namedTest records how it was stopped.
type namedTest struct {
	testing.TB
	name, result string
}

func (t *namedTest) Name() string { return t.name }
func (t *namedTest) Skip(...any)  { t.result = "skip"; runtime.Goexit() }
func (t *namedTest) Fatal(...any) { t.result = "fail"; runtime.Goexit() }

func resultOf(tb testing.TB, needs func(testing.TB), name string) string {
	tb.Helper()
	t := &namedTest{TB: tb, name: name, result: "run"}
	var running sync.WaitGroup
	running.Go(func() { needs(t) })
	running.Wait()
	return t.result
}

func setFlag(t *testing.T, name, value string) {
	t.Helper()
	f := flag.Lookup(name).Value
	before := f.String()
	t.Cleanup(func() { require.NoError(t, f.Set(before)) })
	require.NoError(t, f.Set(value))
}

const here = "internal/testkit/tier"

// enter selects a tier for the rest of the test, and returns the file in which it notes cases.
func enter(t *testing.T, tier, only, short, run string) (notes string) {
	t.Helper()
	notes = filepath.Join(t.TempDir(), "notes")
	require.NoError(t, os.WriteFile(notes, nil, 0o600))
	t.Setenv(env, tier)
	t.Setenv(onlyEnv, only)
	t.Setenv(notesEnv, notes)
	setFlag(t, "test.short", short)
	setFlag(t, "test.run", run)
	return notes
}

func TestWhatEachTierRuns(t *testing.T) {
	mainFeatures[here], longTests[here] = []string{"TestMainFeature"}, []string{"TestLong", "TestLonger"}
	longServerWaits[here] = []string{"TestWait"}
	t.Cleanup(func() { delete(mainFeatures, here); delete(longTests, here); delete(longServerWaits, here) })
	const shared = here + " TestMainFeature/TV0\n" + here + " TestOther/kafka\n"
	for name, want := range map[string]struct {
		tier, only, short, run string
		// a main feature on the node and on another shared one, another test on the node, a long wait, and an own server
		servers string
		notes   string
		seeds   uint64
		cells   int
		skip    string
	}{
		"short":        {"", "", "true", "", "skip,skip,skip,skip,skip", "", 20, 10, "^(TestLong|TestLonger)$|Mine"},
		"standard":     {"", "", "false", "", "run,skip,skip,skip,skip", shared, 200, 70, "Mine"},
		"skipped":      {"", "file", "false", "Test", "run,run,run,skip,skip", "", 200, 70, "Mine"},
		"all":          {"all", "", "false", "", "run,run,run,run,run", "", 200, 70, "Mine"},
		"all, noted":   {"all", "file", "false", "Test", "run,run,run,run,run", "", 200, 70, "Mine"},
		"named":        {"", "", "false", "Test", "run,run,run,run,run", "", 200, 70, "Mine"},
		"named, short": {"", "", "true", "Test", "skip,skip,skip,skip,skip", "", 200, 70, "Mine"},
	} {
		t.Run(name, func(t *testing.T) {
			notes := enter(t, want.tier, want.only, want.short, want.run)
			setFlag(t, "test.skip", "Mine")
			assert.Equal(t, want.servers, strings.Join([]string{
				resultOf(t, NeedsTheNode, "TestMainFeature/kafka"),
				resultOf(t, NeedsSharedServer, "TestMainFeature/TV0"),
				resultOf(t, NeedsTheNode, "TestOther/kafka"),
				resultOf(t, NeedsTheNode, "TestWait/kafka"),
				resultOf(t, NeedsOwnServer, "TestKill"),
			}, ","))
			noted, err := os.ReadFile(notes)
			require.NoError(t, err)
			assert.Equal(t, want.notes, string(noted))
			assert.Equal(t, want.seeds, Seeds(200))
			assert.Len(t, Cells(make([]int, 70)), want.cells)
			skipLongTests()
			assert.Equal(t, want.skip, flag.Lookup("test.skip").Value.String())
		})
	}
}

func TestSkippedTierRunsExactlyTheNotedCasesOfItsPackage(t *testing.T) {
	only := filepath.Join(t.TempDir(), "only")
	noted := here + " TestA/kafka_4.4/a|b_(c)\n" + here + "/other TestB\n" + here + " TestC\n"
	require.NoError(t, os.WriteFile(only, []byte(noted), 0o600))
	enter(t, "", only, "false", "")
	runOnlyNotedCases()
	require.Equal(t, `^TestA$/^kafka_4\.4$/^a\|b_\(c\)$|^TestC$`, flag.Lookup("test.run").Value.String())

	setFlag(t, "test.run", "TestChild") // as a test that starts its own binary does
	runOnlyNotedCases()
	require.Equal(t, "TestChild", flag.Lookup("test.run").Value.String())
}

func TestFunctionThatAsksForKafkaIsNotedWithoutItsSubtests(t *testing.T) {
	notes := filepath.Join(t.TempDir(), "kafka")
	t.Setenv(kafkaEnv, notes)
	require.Equal(t, "run", resultOf(t, AsksForKafka, "TestA/kafka_4.4.0/commit"))
	noted, err := os.ReadFile(notes)
	require.NoError(t, err)
	require.Equal(t, here+" TestA\n", string(noted))
}

func TestUnknownTierRunsNothing(t *testing.T) {
	enter(t, "al", "", "false", "")
	require.Panics(t, func() { current() })
}

// After a test is renamed, its feature would silently lose the real broker.
func TestListedTestsExist(t *testing.T) {
	for _, l := range []list{mainFeatures, longTests, longServerWaits} {
		require.NotEmpty(t, l)
		for dir, functions := range l {
			files, err := filepath.Glob(filepath.Join("../../..", dir, "*_test.go"))
			require.NoError(t, err)
			var source []byte
			for _, file := range files {
				text, err := os.ReadFile(file)
				require.NoError(t, err)
				source = append(source, text...)
			}
			assert.True(t, regexp.MustCompile(`(kafkatest|tier)\.Main\(m\)`).Match(source), "%s calls Main", dir)
			for _, name := range functions {
				assert.NotEqual(t, -1, bytes.Index(source, []byte("\nfunc "+name+"(")), "%s has %s", dir, name)
			}
		}
	}
}

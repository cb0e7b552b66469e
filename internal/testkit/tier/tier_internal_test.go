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

func TestWhatEachTierRuns(t *testing.T) {
	const here = "internal/testkit/tier"
	mainFeatures[here], longScenarios[here] = []string{"TestMainFeature"}, []string{"TestLong", "TestLonger"}
	longWaits[here] = []string{"TestWait"}
	t.Cleanup(func() { delete(mainFeatures, here); delete(longScenarios, here); delete(longWaits, here) })
	for name, want := range map[string]struct {
		tier, short, run string
		// a main feature on the node and elsewhere, another test on the node, and the third backend
		servers string
		seeds   uint64
		cells   int
		skip    string
	}{
		"short":        {"", "true", "", "skip,skip,skip,skip", 20, 10, "^(TestLong|TestLonger|TestWait)$|Mine"},
		"standard":     {"", "false", "", "run,skip,skip,skip", 200, 70, "Mine"},
		"gate":         {"gate", "false", "", "run,run,run,skip", 20, 10, "^(TestLong|TestLonger)$|Mine"},
		"all":          {"all", "false", "", "run,run,run,run", 200, 70, "Mine"},
		"named":        {"gate", "false", "Test", "run,run,run,run", 200, 70, "Mine"},
		"named, short": {"", "true", "Test", "skip,skip,skip,skip", 200, 70, "Mine"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv(env, want.tier)
			setFlag(t, "test.short", want.short)
			setFlag(t, "test.run", want.run)
			setFlag(t, "test.skip", "Mine")
			assert.Equal(t, want.servers, strings.Join([]string{
				resultOf(t, NeedsTheNode, "TestMainFeature/kafka"), resultOf(t, NeedsServer, "TestMainFeature/kafka_TV0"),
				resultOf(t, NeedsTheNode, "TestOther/kafka"), resultOf(t, NeedsServer, "TestOther/kafka_3.9,_eager"),
			}, ","))
			assert.Equal(t, "fail", resultOf(t, NeedsTheNode, "TestLong/kafka"))
			assert.Equal(t, want.seeds, Seeds(200))
			assert.Len(t, Cells(make([]int, 70)), want.cells)
			skipLongTests()
			assert.Equal(t, want.skip, flag.Lookup("test.skip").Value.String())
		})
	}
}

func TestOnlyTheAllTierWaitsLongForAServer(t *testing.T) {
	const here = "internal/testkit/tier"
	longServerWaits[here] = []string{"TestServerWait"}
	t.Cleanup(func() { delete(longServerWaits, here) })
	setFlag(t, "test.short", "false")
	setFlag(t, "test.run", "")
	for tier, want := range map[string]string{"": "skip", "gate": "skip", "all": "run"} {
		t.Setenv(env, tier)
		assert.Equal(t, want, resultOf(t, NeedsServer, "TestServerWait"), "tier %q", tier)
	}
}

func TestUnknownTierRunsNothing(t *testing.T) {
	t.Setenv(env, "al")
	setFlag(t, "test.short", "false")
	setFlag(t, "test.run", "")
	require.Panics(t, func() { current() })
}

// After a test is renamed, its feature would silently lose the real broker.
func TestListedTestsExist(t *testing.T) {
	for _, l := range []list{mainFeatures, longScenarios, longWaits, longServerWaits} {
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

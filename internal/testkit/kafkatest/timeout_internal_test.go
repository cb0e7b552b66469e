package kafkatest

import (
	"flag"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// lateTest is a test with a deadline that records how it was stopped.
type lateTest struct {
	testing.TB
	left    time.Duration
	stopped string
}

func (t *lateTest) Deadline() (time.Time, bool) { return time.Now().Add(t.left), true }
func (t *lateTest) Skip(args ...any)            { t.stop("skip", args) }
func (t *lateTest) Fatal(args ...any)           { t.stop("fail", args) }

func (t *lateTest) stop(how string, args []any) {
	t.stopped = how + ": " + fmt.Sprint(args...)
	runtime.Goexit()
}

func TestNoBrokerTestStartsNearTheDefaultTimeout(t *testing.T) {
	Require(t)
	timeout := flag.Lookup("test.timeout").Value
	before := timeout.String()
	t.Cleanup(func() { require.NoError(t, timeout.Set(before)) })
	for _, c := range []struct {
		timeout, ci string
		left        time.Duration
		want        string
	}{
		{"10m", "", 9 * time.Minute, `^$`},
		{"10m", "", time.Minute, `^skip: .* run \./test`},
		{"10m", "true", time.Minute, `^fail: .* run \./test`},
		{"2m", "", time.Minute, `^$`},
	} {
		require.NoError(t, timeout.Set(c.timeout))
		t.Setenv("CI", c.ci)
		late := &lateTest{TB: t, left: c.left}
		var running sync.WaitGroup
		running.Go(func() { Require(late) })
		running.Wait()
		require.Regexp(t, c.want, late.stopped, "%+v", c)
	}
}

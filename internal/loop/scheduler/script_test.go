package scheduler_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

var update = flag.Bool("update", false, "rewrite the actions in testdata")

// TestScripts runs the files in testdata. An indented line is an expected action, and any other is a
// comment or one of the commands of [script.execute]. "a3" is offset 3 of the topic "a", and "!a3" is
// its dead letter. Each record has 100 bytes.
func TestScripts(t *testing.T) {
	paths, err := filepath.Glob("testdata/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, paths)
	for _, path := range paths {
		t.Run(strings.TrimSuffix(filepath.Base(path), ".txt"), func(t *testing.T) {
			want, err := os.ReadFile(path)
			require.NoError(t, err)
			s := &script{t: t, out: new(strings.Builder)}
			for i, line := range slices.Collect(strings.Lines(string(want))) {
				if strings.HasPrefix(line, "\t") {
					continue
				}
				s.out.WriteString(line)
				if args := strings.Fields(line); len(args) > 0 && line[0] != '#' {
					s.line = fmt.Sprintf("%s:%d", path, i+1)
					s.execute(args[0], args[1:])
				}
			}
			if *update {
				require.NoError(t, os.WriteFile(path, []byte(s.out.String()), 0o600))
				return
			}
			require.Equal(t, string(want), s.out.String(), "if the change is intended, run with -update")
		})
	}
}

// script is the state of the commands since the last "new".
type script struct {
	t    *testing.T
	line string
	out  *strings.Builder

	sched       *scheduler.Scheduler[*record]
	now, wakeAt time.Time
	ids         map[string]scheduler.PartitionID
	rewinds     map[string]int
	finished    map[string]scheduler.Finished // as last committed
	running     []*call
	operation   scheduler.Action
	fetching    bool

	timed  bool    // print the time with each action
	outage options // during "run"
	hidden int     // failed calls that were not printed
}

func (s *script) require(ok bool, what string) {
	s.t.Helper()
	require.True(s.t, ok, "%s: %s, after:\n%s", s.line, what, s.out)
}

func (s *script) printf(format string, args ...any) {
	fmt.Fprintf(s.out, "\t%s%s\n", when(s.timed, s.now.Sub(start).String()+" "), fmt.Sprintf(format, args...))
}

func (s *script) step(e scheduler.Event) {
	var actions []scheduler.Action
	actions, s.wakeAt = s.sched.Step(s.now, e)
	s.require(s.wakeAt.IsZero() || s.wakeAt.After(s.now), "wakeAt is not in the future")
	for _, a := range actions {
		switch a := a.(type) {
		case scheduler.Fetch:
			s.fetching = true
		case scheduler.Rewind:
			s.rewinds[a.To.Partition.Topic] = a.Serial
		case scheduler.StartCall[*record]:
			s.running = append(s.running, a.Call)
		case commit, scheduler.Write[*record], scheduler.Abort, scheduler.Release[*record]:
			s.require(s.operation == nil, "two operations are in progress")
			s.operation = a
		}
		if !s.isRoutine(a) {
			s.printf("%s", formatAction(a))
		}
	}
}

// isRoutine reports whether an action is a part of one more failed call during "run".
func (s *script) isRoutine(a scheduler.Action) bool {
	if s.outage == nil || s.outage.has("verbose") {
		return false
	}
	switch a := a.(type) {
	case scheduler.StartCall[*record]:
		if !a.Call.Probe && s.outage.fails(a.Call) {
			s.hidden++
			return true
		}
	case scheduler.Discard[*record]:
		return s.outage.fails(a.Call)
	case commit:
		return !a.Trial && s.outage.outcomeOf(a).Result.OutputRejected
	case scheduler.Report:
		return (a.Failure.Op == "handle" || a.Failure.Op == "produce") && !a.Failure.Ends
	}
	return false
}

// wait lets time pass. If opts is not nil, it also finishes each call and operation immediately.
func (s *script) wait(d time.Duration, opts options) {
	s.timed, s.outage, s.hidden = true, opts, 0
	for end := s.now.Add(d); ; {
		switch {
		case opts != nil && s.operation != nil:
			s.finishOperation(opts)
		case opts != nil && len(s.running) > 0:
			s.finishCall(s.running[0], opts)
		case !s.wakeAt.IsZero() && !s.wakeAt.After(end):
			s.now = s.wakeAt
			s.step(scheduler.Tick{})
		default:
			s.now, s.timed, s.outage = end, false, nil
			if s.hidden > 0 {
				s.printf("(%d failed calls)", s.hidden)
			}
			return
		}
	}
}

func (s *script) callOf(name string) *call {
	i := slices.IndexFunc(s.running, func(c *call) bool { return c.Records[0].String() == name })
	s.require(i >= 0, "no running call starts with "+name)
	return s.running[i]
}

func (s *script) finishCall(c *call, opts options) {
	s.running = slices.DeleteFunc(s.running, func(other *call) bool { return other == c })
	res := opts.resultOf(c)
	res.CommitBy = c.Began.Add(100 * time.Millisecond)
	s.step(scheduler.CallDone[*record]{Call: c, Result: res})
}

func (s *script) finishOperation(opts options) {
	s.require(s.operation != nil, "no operation is in progress")
	e := opts.outcomeOf(s.operation)
	if c, ok := s.operation.(commit); ok && e.Outcome == scheduler.Succeeded {
		for _, o := range c.Offsets {
			s.finished[o.Partition.Topic] = o.Finished
		}
	}
	s.operation = nil
	s.step(e)
}

func (s *script) printStatus() {
	st := s.sched.Status(s.now)
	s.printf("%d bytes%s", st.Bytes, when(!st.LastCommit.IsZero(), ", last commit at "+st.LastCommit.Sub(start).String()))
	for _, p := range st.Partitions {
		s.printf("%s@%d%s", p.Partition.Topic, p.Offset, when(!p.BlockedSince.IsZero(), " blocked since "+p.BlockedSince.Sub(start).String()))
	}
	if st.Err != nil {
		s.printf("%s", formatFailure(&scheduler.Failure{Op: "error", Err: st.Err}))
	}
}

package txnloop

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/sources"
	"github.com/ktxn/ktxn/internal/wait"
)

// startedMember is a member.Member of either kind of group.
type startedMember interface {
	Wake()
	Status() (scheduler.Status, member.Health)
}

// members holds the members of the current Run.
type members struct {
	mu         sync.Mutex
	started    []startedMember // the members that have passed their checks at startup
	wanted     int             // how many members the Run has; 0 outside of Run
	err        error           // why some members have not started, or why Run has ended
	lastCommit time.Time       // the last commit of any earlier Run
}

// begin prepares for a Run with that many members.
func (ms *members) begin(wanted int) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.wanted = wanted
	ms.err = nil
}

// add adds a member that has started.
func (ms *members) add(m startedMember) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.started = append(ms.started, m)
	if len(ms.started) == ms.wanted {
		ms.err = nil
	}
}

// setStartErr makes Status show why members have not started. If all have, it does nothing and returns false.
func (ms *members) setStartErr(why error) (isStarting bool) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	isStarting = len(ms.started) < ms.wanted
	if isStarting {
		ms.err = why
	}
	return isStarting
}

// end forgets the members of a Run that has ended, and keeps their last commit and Run's error for Status.
func (ms *members) end(err error) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	for _, m := range ms.started {
		st, _ := m.Status()
		ms.lastCommit = later(ms.lastCommit, st.LastCommit)
	}
	ms.started = nil
	ms.wanted = 0
	ms.err = err
}

// snapshot returns the started members, whether those are all, and the part of the status that does not come from a
// running member.
func (ms *members) snapshot() (started []startedMember, isComplete bool, _ Status) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	isComplete = ms.wanted > 0 && len(ms.started) == ms.wanted
	return slices.Clone(ms.started), isComplete, Status{Err: ms.err, LastCommit: ms.lastCommit}
}

var errSlowStart = errors.New("brokers respond, but not to the requests that check the topics, the transactional IDs and the group's settings")

// watchStart reports a failure every few seconds until all members have started. From then on, their sources report
// their own problems.
func (l *Loop) watchStart(ctx context.Context) {
	began := time.Now()
	for delay := 2 * query.CheckInterval; wait.Sleep(ctx, delay); delay = query.CheckInterval {
		if _, isComplete, _ := l.members.snapshot(); isComplete {
			return
		}
		pingCtx, cancel := context.WithTimeout(ctx, query.CheckTimeout)
		cause := errSlowStart
		if err := l.tc.Ping(pingCtx); err != nil {
			cause = sources.Unreachable(err)
		}
		cancel()
		err := fmt.Errorf("the loop has been starting for %v: %w", time.Since(began).Round(time.Second), cause)
		if ctx.Err() != nil {
			return
		}
		isStarting := l.members.setStartErr(err)
		if isStarting {
			l.reportFailure(0, scheduler.Failure{Op: "start", Err: err})
		}
	}
}

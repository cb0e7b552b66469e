package member

import (
	"context"
	"time"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// dispatch carries out an action of the scheduler. It leaves whatever may take long to another goroutine.
func (m *Member[R]) dispatch(a scheduler.Action) {
	switch a := a.(type) {
	case scheduler.Fetch:
		m.startFetch(a)
	case scheduler.CancelFetch:
		m.cancelFetch()
	case scheduler.PauseFetch:
		m.partitions.PauseFetch(a)
	case scheduler.ResumeFetch:
		m.partitions.ResumeFetch(a.Partition)
	case scheduler.Rewind:
		m.partitions.Rewind(a.To, a.Serial)
	case scheduler.AllowRebalance:
		a.Allow()
	case scheduler.LeaveGroup:
		m.partitions.Leave()
	case scheduler.JoinGroup:
		m.partitions.Join()
	case scheduler.StartCall[R]:
		m.startCall(a.Call)
	case scheduler.CancelCall[R]:
		m.calls.of(a.Call).cancel(ErrUndone)
	case scheduler.GrantRoom[R]:
		close(*m.calls.of(a.Call).granted.Load())
	case scheduler.Keep[R]:
		m.calls.of(a.Call).writes.Keep()
	case scheduler.Discard[R]:
		m.discard(a.Call)
	case scheduler.Write[R]:
		m.startWrite(a)
	case scheduler.WriteAhead[R]:
		m.startWriteAhead(a)
	case scheduler.Commit[R]:
		m.startCommit(a)
	case scheduler.Abort:
		m.startAbort()
	case scheduler.Release[R]:
		m.queueOperation(func() scheduler.Done[R] { return scheduler.Done[R]{Result: m.release(a.Records)} })
	case scheduler.ReleaseUnpolled:
		m.locks.ReleaseUnpolled()
	case scheduler.Surrender[R]:
		// This releases the records of a stuck call. Unlike Release, it is not an operation, so no Done event follows.
		m.work.Go(func() { m.surrender(a.Records) })
	case scheduler.FindHelpers:
		m.work.Go(m.findHelpers)
	case scheduler.Peek[R]:
		m.work.Go(func() { m.post(m.locks.Peek(m.cfg.Contexts.Run, a.Behind)) })
	case scheduler.Stopping:
		m.cfg.Contexts.stop()
	default:
		m.tellApplication(a)
	}
}

// tellApplication carries out the actions that only report something.
func (m *Member[R]) tellApplication(a scheduler.Action) {
	switch a := a.(type) {
	case scheduler.Report:
		m.report(a.Failure)
	case scheduler.GapsLimitSpeed:
		m.cfg.OnGapsLimitSpeed(a.Partition)
	case scheduler.WindowIsFull:
		m.cfg.OnWindowIsFull(a)
	case scheduler.ProbedAhead[R]:
		m.cfg.OnProbedAhead(a)
	}
}

// drainLimit bounds the wait for a share group's fetch in flight, which takes up to fetch.max.wait.ms. It applies to a
// Fetch with Drain, which collects the records that are already locked, at shutdown or before a deferred failure ends Run.
const drainLimit = 2 * time.Second

// startFetch has the fetch worker poll the source and post the result.
func (m *Member[R]) startFetch(f scheduler.Fetch) {
	ctx, cancel := context.WithCancel(m.cfg.Contexts.cleanup)
	m.cancelFetch = cancel
	m.fetchWorker <- func() {
		defer cancel()
		if f.Drain {
			defer time.AfterFunc(drainLimit, cancel).Stop()
		}
		fetched, err := m.cfg.Source.Poll(ctx, f)
		if err != nil {
			fetched.Failure = m.failure("poll", 0, err)
		}
		m.post(fetched)
	}
}

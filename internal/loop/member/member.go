package member

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/changelog"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// Config configures a member.
type Config[R comparable] struct {
	Scheduler   scheduler.Config[R]
	Contexts    *Contexts
	Source      Source[R]
	Destination Destination[R]
	Application Application[R]
	DeadLetters DeadLetters
	// Table is nil unless Scheduler.HasTable. The Destination must then be a [ChangelogWriter].
	Table *changelog.Table
	// Record returns the kgo record in an R.
	Record func(R) *kgo.Record
	// FailOnDeliveryLimit ends the member if a share group will not deliver a record again and there
	// is no dead-letter topic.
	FailOnDeliveryLimit bool
	// IsPaused, if set, is checked before each decision. Call Wake when its result changes.
	IsPaused func() bool
	// OnGapsLimitSpeed is required with scheduler.ByKey.
	OnGapsLimitSpeed func(scheduler.PartitionID)
	// OnWindowIsFull and OnProbedAhead are required with Scheduler.CannotUndoCalls.
	OnWindowIsFull func(scheduler.WindowIsFull)
	OnProbedAhead  func(scheduler.ProbedAhead[R])
}

// Member is one member of a group.
type Member[R comparable] struct {
	cfg        Config[R]
	partitions PartitionSource // one of these two is the source
	locks      LockSource[R]
	overlapper Overlapper[R] // the destination, or nil

	events chan scheduler.Event
	wake   chan struct{}
	exited chan struct{} // the scheduler has exited
	ended  chan struct{} // Run has returned
	fetch  chan func()
	commit chan func() // one goroutine runs these, so promises never run concurrently
	work   sync.WaitGroup

	next     NextTransaction // set by a commit before it posts Flushed
	promises sync.Mutex      // see exclusive

	observers  []Observer
	generation atomic.Int32 // the last that they were told of

	mu       sync.Mutex // guards the next three, for Status and Ages
	sched    *scheduler.Scheduler[R]
	heads    map[scheduler.PartitionID]dated // as of the last call of Ages, which replaces the map
	backlogs map[scheduler.PartitionID]*backlog

	// These belong to the goroutine of Run.
	calls        map[*scheduler.Call[R]]*call
	commitJobs   []func()
	committing   *scheduler.Commit[R]
	tableTxn     *changelog.Txn // of committing
	commitBegan  time.Time
	ahead        *ahead
	cancelFetch  context.CancelFunc
	checkLocksAt time.Time
	paused       bool
	errs         []error

	loggedAddressees []string // see logFirstPassedOver
}

// New returns a member that has not started.
func New[R comparable](cfg Config[R]) *Member[R] {
	m := &Member[R]{
		cfg: cfg, sched: scheduler.New(cfg.Scheduler), calls: make(map[*scheduler.Call[R]]*call), cancelFetch: func() {},
		events: make(chan scheduler.Event, 64), wake: make(chan struct{}, 1), exited: make(chan struct{}), ended: make(chan struct{}),
		fetch: make(chan func(), 1), commit: make(chan func(), 1), observers: ObserversOf(cfg.Source.Transport()),
	}
	m.partitions, _ = cfg.Source.(PartitionSource)
	m.locks, _ = cfg.Source.(LockSource[R])
	m.overlapper, _ = cfg.Destination.(Overlapper[R])
	return m
}

// Run processes records until Contexts.Run is done or a failure ends the member. Then it commits what
// is finished, and leaves the group.
func (m *Member[R]) Run() error {
	defer close(m.ended)
	sourceCtx, closeSource := context.WithCancel(context.WithoutCancel(m.cfg.Contexts.Run))
	m.work.Go(func() { m.cfg.Source.Run(sourceCtx, m.post) })
	if m.cfg.Table != nil {
		m.work.Go(m.cfg.Table.Start(sourceCtx, m.post))
	}
	if len(m.observers) > 0 {
		m.work.Go(func() { m.observe(sourceCtx) })
	}
	for _, jobs := range []chan func(){m.fetch, m.commit} {
		m.work.Go(func() {
			for job := range jobs {
				job()
			}
		})
	}
	m.loop()
	close(m.exited)
	m.cancelFetch()
	closeSource()
	for _, job := range m.commitJobs {
		m.commit <- job
	}
	close(m.fetch)
	close(m.commit)
	m.work.Wait()
	return errors.Join(m.errs...)
}

func (m *Member[R]) loop() {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	m.Wake() // for the first step
	var armedFor time.Time
	stop := m.cfg.Contexts.Run.Done()
	for {
		var commit chan func()
		var job func()
		if len(m.commitJobs) > 0 {
			commit, job = m.commit, m.commitJobs[0]
		}
		var e scheduler.Event = scheduler.Tick{}
		select {
		case commit <- job:
			m.commitJobs = slices.Delete(m.commitJobs, 0, 1)
			continue
		case e = <-m.events:
		case <-timer.C:
			armedFor = time.Time{}
		case <-m.wake:
		case <-stop:
			stop = nil
		}
		wakeAt, exit := m.step(e)
		if exit {
			return
		}
		// A timer that fires too soon costs one Tick, which is less than resetting it for each event.
		if !wakeAt.IsZero() && (armedFor.IsZero() || wakeAt.Before(armedFor)) {
			armedFor = wakeAt
			timer.Reset(time.Until(wakeAt))
		}
	}
}

func (m *Member[R]) step(e scheduler.Event) (wakeAt time.Time, exit bool) {
	if _, ok := e.(scheduler.Rejoined); ok && len(m.observers) > 0 {
		m.noteGeneration()
	}
	committed, isCommitted := m.noteResult(e)
	actions, wakeAt := m.decide(e)
	if isCommitted {
		m.cfg.Application.Committed(committed)
	}
	for _, a := range actions {
		if _, exit = a.(scheduler.Exit); !exit {
			m.dispatch(a)
		}
	}
	if m.cfg.Table != nil {
		m.noteAssignments(e)
	}
	return wakeAt, exit
}

// decide passes an event to the scheduler, along with what has changed without one. A call that has
// stopped or paused the loop is thus never followed by another.
func (m *Member[R]) decide(e scheduler.Event) ([]scheduler.Action, time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now, hadQueued := time.Now(), m.sched.HasQueued()
	if m.cfg.Contexts.Run.Err() != nil {
		m.sched.Note(now, scheduler.Stop{})
	}
	if m.cfg.IsPaused != nil && m.cfg.IsPaused() != m.paused {
		if m.paused = !m.paused; m.paused {
			m.sched.Note(now, scheduler.Pause{})
		} else {
			m.sched.Note(now, scheduler.Resume{})
		}
	}
	m.sched.Note(now, e)
	m.forgetBacklogs(e)
	if m.locks != nil && m.sched.HasQueued() && m.mustCheckLocks(now, e, hadQueued) {
		m.checkLocks(now)
	}
	actions, wakeAt := m.sched.Step(now, scheduler.Tick{})
	if m.locks != nil && m.sched.HasQueued() && (wakeAt.IsZero() || m.checkLocksAt.Before(wakeAt)) {
		wakeAt = m.checkLocksAt
	}
	return actions, wakeAt
}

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
		m.calls[a.Call].cancel(ErrUndone)
	case scheduler.GrantRoom[R]:
		close(*m.calls[a.Call].granted.Load())
	case scheduler.Keep[R]:
		m.calls[a.Call].writes.Keep()
	case scheduler.Discard[R]:
		m.discard(a.Call)
	case scheduler.Write[R]:
		m.startWrite(a)
	case scheduler.WriteAhead[R]:
		m.startWriteAhead(a)
	case scheduler.Commit[R]:
		m.startCommit(a)
	case scheduler.Abort:
		ahead := m.takeAhead()
		m.operate(func() scheduler.Done[R] {
			ahead.stop()
			ahead.adopt()
			m.abort()
			return scheduler.Done[R]{}
		})
	case scheduler.Release[R]:
		m.operate(func() scheduler.Done[R] { return scheduler.Done[R]{Result: m.release(a.Records)} })
	case scheduler.ReleaseUnpolled:
		m.locks.ReleaseUnpolled()
	case scheduler.Surrender[R]:
		m.work.Go(func() { m.surrender(a.Records) })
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

// maxErrors limits what Run returns. Hundreds of concurrent calls may end it for the same reason.
const maxErrors = 8

func (m *Member[R]) report(f scheduler.Failure) {
	m.cfg.Application.Failed(f)
	if f.Ends && (len(m.errs) < maxErrors || f.Op == opLastDelivery) {
		m.errs = append(m.errs, m.cfg.Application.Error(f.Op, f.Err))
	}
}

// post sends an event to the scheduler. Once that has exited, only failures
// are still reported.
func (m *Member[R]) post(e scheduler.Event) {
	select {
	case <-m.exited:
	default:
		select {
		case m.events <- e:
			return
		case <-m.exited:
		}
	}
	if e, ok := e.(scheduler.Failed); ok {
		m.cfg.Application.Failed(e.Failure)
	}
}

// Wake makes the member check IsPaused.
func (m *Member[R]) Wake() {
	select {
	case m.wake <- struct{}{}:
	default:
	}
}

// Status returns the state of the scheduler and the source. It waits for no I/O.
func (m *Member[R]) Status() (scheduler.Status, Health) {
	m.mu.Lock()
	st := m.sched.Status(time.Now())
	m.mu.Unlock()
	health := m.cfg.Source.Health()
	if m.cfg.Table != nil {
		health.Tables = m.cfg.Table.Status()
	}
	return st, health
}

// drainLimit bounds the wait for a share group's last fetch, which takes up to fetch.max.wait.ms.
const drainLimit = 2 * time.Second

func (m *Member[R]) startFetch(f scheduler.Fetch) {
	ctx, cancel := context.WithCancel(m.cfg.Contexts.cleanup)
	m.cancelFetch = cancel
	m.fetch <- func() {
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

func (m *Member[R]) isPermanent(err error) bool {
	return IsPermanent(err) || m.cfg.Source.IsPermanent(err)
}

// failure returns a failure that ends the member if it is permanent.
func (m *Member[R]) failure(op string, records int, err error) *scheduler.Failure {
	if m.isPermanent(err) {
		return scheduler.Ending(op, records, err)
	}
	return &scheduler.Failure{Op: op, Records: records, Err: err}
}

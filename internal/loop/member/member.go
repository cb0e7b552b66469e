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
	"github.com/ktxn/ktxn/internal/replaytag"
)

// Config configures a member.
type Config[R comparable] struct {
	Scheduler   scheduler.Config[R]
	Contexts    *Contexts
	Source      Source[R]
	Destination Destination[R]
	Application Application[R]
	DeadLetters DeadLetters
	// Table is set only with Scheduler.HasTable. The Destination must then be a [ChangelogWriter].
	Table *changelog.Table
	// Record returns the kgo record in an R.
	Record func(R) *kgo.Record
	// FailOnDeliveryLimit ends the member if a share group will not deliver a record again and there
	// is no dead-letter topic.
	FailOnDeliveryLimit bool
	// IsPaused, if set, is checked before each decision. Call Wake when its result changes.
	IsPaused func() bool
	// OnGapsLimitSpeed receives [scheduler.GapsLimitSpeed]. It is required with scheduler.ByKey.
	OnGapsLimitSpeed func(scheduler.PartitionID)
	// OnWindowIsFull and OnProbedAhead receive the actions with those names. They are required with
	// Scheduler.CannotUndoCalls.
	OnWindowIsFull func(scheduler.WindowIsFull)
	OnProbedAhead  func(scheduler.ProbedAhead[R])
}

// Member is one member of a group.
type Member[R comparable] struct {
	cfg        Config[R]
	partitions PartitionSource // the source if that is a consumer group, or nil
	locks      LockSource[R]   // the source if that is a share group, or nil
	overlapper Overlapper[R]   // the destination if that can overlap transactions, or nil

	events       chan scheduler.Event // carries the events of other goroutines to the driver
	wake         chan struct{}        // makes the driver take a step without an event
	exited       chan struct{}        // is closed when the scheduler has exited
	ended        chan struct{}        // is closed when Run returns
	fetchWorker  chan func()          // takes the jobs of the fetch worker
	commitWorker chan func()          // takes the jobs of the commit worker
	work         sync.WaitGroup       // counts the goroutines that Run waits for, which excludes calls

	// nextTxn is the transaction for the next WriteAhead. The commit worker sets it before it posts
	// Flushed, and the driver reads it only after that event.
	nextTxn NextTransaction
	// promiseMu is held while a promise runs for output that a call has returned, whether that was written or
	// discarded, so that no two such promises run concurrently.
	promiseMu sync.Mutex

	observers  []Observer
	generation atomic.Int32 // the last generation that was reported to the observers

	// mu guards the next three fields, which Status, Ages and the search for backlogs use in other goroutines.
	mu    sync.Mutex
	sched *scheduler.Scheduler[R]
	// heads has each partition's oldest record at the last call of Ages. Ages replaces the map, and never changes it.
	heads map[scheduler.PartitionID]dated
	// backlogs has a search for each assigned partition of which the member holds no record.
	backlogs map[scheduler.PartitionID]*backlog

	// Only the driver uses the remaining fields.
	calls        callTable[R]         // the started calls that are neither committed nor discarded
	deadlines    deadlines            // gives concurrent calls their timeout
	commitJobs   []func()             // the jobs that wait for the commit worker, oldest first
	committing   *scheduler.Commit[R] // the commit in progress, or nil
	tableTxn     *changelog.Txn       // the table's part of that commit, or nil
	commitBegan  time.Time            // when that commit was started
	ahead        *ahead               // the WriteAhead that no operation has taken yet, or nil
	cancelFetch  context.CancelFunc   // ends the latest poll
	checkLocksAt time.Time            // when the locks of the queued records are due for a check
	paused       bool                 // the scheduler has been told to pause
	errs         []error              // the errors that Run will return

	passedOver replaytag.PassedOver
}

// These limit the capacity of Member.events, which has room for the results of all concurrent calls.
const (
	minEvents = 64
	maxEvents = 1024
)

// New returns a member that has not started.
func New[R comparable](cfg Config[R]) *Member[R] {
	m := &Member[R]{
		cfg:          cfg,
		events:       make(chan scheduler.Event, min(max(cfg.Scheduler.Concurrency, minEvents), maxEvents)),
		wake:         make(chan struct{}, 1),
		exited:       make(chan struct{}),
		ended:        make(chan struct{}),
		fetchWorker:  make(chan func(), 1),
		commitWorker: make(chan func(), 1),
		observers:    ObserversOf(cfg.Source.Transport()),
		sched:        scheduler.New(cfg.Scheduler),
		deadlines:    deadlines{parent: cfg.Contexts.Work, timeout: cfg.Scheduler.CallTimeout},
		cancelFetch:  func() {},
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
	m.work.Go(func() { runJobs(m.fetchWorker) })
	m.work.Go(func() { runJobs(m.commitWorker) })

	m.loop()

	close(m.exited)
	m.cancelFetch()
	closeSource()
	for _, job := range m.commitJobs {
		m.commitWorker <- job
	}
	close(m.fetchWorker)
	close(m.commitWorker)
	m.work.Wait()
	return errors.Join(m.errs...)
}

// runJobs runs one job after another, until the channel is closed.
func runJobs(jobs <-chan func()) {
	for job := range jobs {
		job()
	}
}

// loop takes a step for each event, until the scheduler exits. Between steps, it hands the queued jobs to
// the commit worker.
func (m *Member[R]) loop() {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	var armedFor time.Time // when the timer fires; zero if the scheduler is not waiting for it
	stop := m.cfg.Contexts.Run.Done()
	m.Wake() // for the first step
	for {
		var worker chan func() // stays nil without a job, which disables its case
		var job func()
		if len(m.commitJobs) > 0 {
			worker = m.commitWorker
			job = m.commitJobs[0]
		}
		var e scheduler.Event = scheduler.Tick{}
		select {
		case worker <- job:
			m.commitJobs = slices.Delete(m.commitJobs, 0, 1)
			continue
		case e = <-m.events:
		case <-timer.C:
			armedFor = time.Time{}
		case <-m.wake:
		case <-stop:
			stop = nil // one step is enough, in which decide sees that the context is done
		}
		e = m.noteSuccesses(e)
		wakeAt, exit := m.step(e)
		if exit {
			return
		}
		// A timer that fires too soon costs one Tick, which is less than resetting it for each event.
		firesTooLate := armedFor.IsZero() || wakeAt.Before(armedFor)
		if !wakeAt.IsZero() && firesTooLate {
			armedFor = wakeAt
			timer.Reset(time.Until(wakeAt))
		}
	}
}

// noteSuccesses lets concurrent calls that have succeeded together share one step, which costs more than each of their
// events. It passes e and the events that are waiting behind it to the scheduler, as long as they are such calls.
// It returns the first other event, or else the last one.
func (m *Member[R]) noteSuccesses(e scheduler.Event) scheduler.Event {
	waiting := len(m.events)
	if waiting == 0 {
		return e
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	for range waiting {
		done, isCall := e.(scheduler.CallDone[R])
		isSuccess := isCall && !done.Result.Undo && done.Result.Failure == nil
		if !isSuccess {
			break
		}
		m.forgetContext(done.Call)
		m.sched.Note(now, e)
		e = <-m.events
	}
	return e
}

// step passes an event to the scheduler and carries out its actions. wakeAt is when the scheduler needs a
// Tick, or zero if it needs none.
func (m *Member[R]) step(e scheduler.Event) (wakeAt time.Time, exit bool) {
	if _, ok := e.(scheduler.Rejoined); ok && len(m.observers) > 0 {
		m.observeGeneration()
	}
	if done, ok := e.(scheduler.CallDone[R]); ok {
		m.forgetContext(done.Call)
	}
	commit, isProgress := m.finishCommit(e)
	actions, wakeAt := m.decide(e)
	if isProgress {
		m.cfg.Application.Committed(commit)
	}
	for _, a := range actions {
		_, exit = a.(scheduler.Exit)
		if !exit {
			m.dispatch(a)
		}
	}
	if m.cfg.Table != nil {
		m.updateTableAssignments(e)
	}
	return wakeAt, exit
}

// decide passes an event to the scheduler, and returns its actions and the time for its next Tick.
//
// It first tells the scheduler of a stop or a pause, which arrive without an event. If a call stops or
// pauses the loop, the end of that call therefore never starts another.
func (m *Member[R]) decide(e scheduler.Event) ([]scheduler.Action, time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	hadQueued := m.sched.HasQueued()
	if m.cfg.Contexts.Run.Err() != nil {
		m.sched.Note(now, scheduler.Stop{})
	}
	m.forwardPause(now)
	m.sched.Note(now, e)
	m.forgetBacklogs(e)
	if m.hasQueuedLocks() {
		m.checkLocksIfDue(now, e, hadQueued)
	}
	actions, wakeAt := m.sched.Step(now, scheduler.Tick{})
	if m.hasQueuedLocks() && (wakeAt.IsZero() || m.checkLocksAt.Before(wakeAt)) {
		wakeAt = m.checkLocksAt
	}
	return actions, wakeAt
}

// forwardPause tells the scheduler if the result of Config.IsPaused has changed. m.mu is held.
func (m *Member[R]) forwardPause(now time.Time) {
	if m.cfg.IsPaused == nil || m.cfg.IsPaused() == m.paused {
		return
	}
	m.paused = !m.paused
	if m.paused {
		m.sched.Note(now, scheduler.Pause{})
	} else {
		m.sched.Note(now, scheduler.Resume{})
	}
}

// maxErrors limits how many errors Run returns. Hundreds of concurrent calls may end it for the same reason.
const maxErrors = 8

// report passes a failure to the application. If the failure ends the member, report keeps its error for Run.
func (m *Member[R]) report(f scheduler.Failure) {
	m.cfg.Application.Failed(f)
	namesLostRecords := f.Op == opLastDelivery
	if f.Ends && (len(m.errs) < maxErrors || namesLostRecords) {
		m.errs = append(m.errs, m.cfg.Application.Error(f.Op, f.Err))
	}
}

// post sends an event to the driver. Once the scheduler has exited, post passes failures directly to the
// application, and drops all other events.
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

// isPermanent reports whether no retry can succeed, in any group or in the source's kind of group.
func (m *Member[R]) isPermanent(err error) bool {
	return IsPermanent(err) || m.cfg.Source.IsPermanent(err)
}

// failure describes an error for the scheduler. If the error is permanent, the failure ends the member.
func (m *Member[R]) failure(op string, records int, err error) *scheduler.Failure {
	if m.isPermanent(err) {
		return scheduler.Ending(op, records, err)
	}
	return &scheduler.Failure{Op: op, Records: records, Err: err}
}

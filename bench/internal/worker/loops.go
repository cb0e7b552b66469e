package worker

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/ktxn/ktxn/bench/report"
)

// loopTimeout fails a job whose loop does not commit.
const loopTimeout = 30 * time.Second

// loop is a running Copier, Counter or Biller, or all members of a Drainer.
type loop struct {
	meter    Meter
	reported int // records that are in earlier samples
	cancel   context.CancelFunc
	ended    chan struct{}
	err      error // read it only after ended
}

func (w *worker) copy(ctx context.Context, job Job) (Sample, error) {
	records := 0
	if w.loop != nil && w.loop.reported > job.Backlog/2 {
		var err error
		if records, err = w.stopLoop(); err != nil {
			return Sample{}, err
		}
	}
	t := &turn{job: job, done: make(chan struct{})}
	whole, err := measure(job, func() error { // the meter has the timed part
		if err := w.runLoop(ctx, job, t); err != nil {
			return err
		}
		select {
		case <-t.done:
			if job.Whole {
				return w.loop.awaitRecords(job.Backlog)
			}
			return nil
		case <-w.loop.ended:
			return w.loop.failure()
		case <-time.After(job.Duration + loopTimeout):
			return fmt.Errorf("the loop has stalled after %d committed records", w.loop.meter.total())
		}
	})
	if err != nil {
		return Sample{}, err
	}
	if job.Whole {
		t.sample = t.sample.scaledTo(whole, job.Backlog)
	}
	t.sample.Records = records + w.loop.unreported()
	if !job.Keep {
		records, err = w.stopLoop()
		t.sample.Records += records
	}
	return t.sample, err
}

func (w *worker) follow(ctx context.Context, job Job) error {
	// While the peers had their turns, the idle member's table has saved up commits, which would spare it the
	// waits of sustained input. A new member has saved none.
	if job.CountsWhileFollowing() {
		if _, err := w.stopLoop(); err != nil {
			return err
		}
	}
	if err := w.runLoop(ctx, job, nil); err != nil {
		return err
	}
	select {
	case <-w.loop.ended:
		return w.loop.failure()
	default:
		return nil
	}
}

func (w *worker) report() (Sample, error) {
	if w.loop == nil {
		return Sample{}, errors.New("no loop is running")
	}
	return Sample{CPU: report.CPUTime(), Requests: int(w.loop.meter.requests.Load())}, nil
}

// runLoop resumes the loop, or starts one in a new group.
func (w *worker) runLoop(ctx context.Context, job Job, t *turn) error {
	if w.loop != nil {
		w.loop.meter.resume(t)
		return nil
	}
	run, err := w.newLoop(job)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	l := &loop{meter: Meter{turn: t}, cancel: cancel, ended: make(chan struct{})}
	w.loop = l
	go func() {
		defer close(l.ended)
		l.err = run(ctx, &l.meter)
	}()
	return nil
}

func (w *worker) newLoop(job Job) (run func(context.Context, *Meter) error, _ error) {
	if job.Kind == Count || job.Kind == Fill || job.CountsWhileFollowing() {
		counter, ok := w.client.(Counter)
		if !ok {
			return nil, errors.New("this client cannot count")
		}
		return func(ctx context.Context, m *Meter) error { return counter.Count(ctx, job, m) }, nil
	}
	if job.Kind == Drain {
		drainer, ok := w.client.(Drainer)
		if !ok {
			return nil, errors.New("this client cannot drain a share group")
		}
		return func(ctx context.Context, m *Meter) error {
			return Each(job.IDs, job.IDs, func(i int) error { return drainer.Drain(ctx, job, fmt.Sprintf("%s-%d", job.Group, i), m) })
		}, nil
	}
	w.groups++
	group := fmt.Sprintf("%s-%d", job.Prefix, w.groups)
	if job.Kind == Bill {
		biller, ok := w.client.(Biller)
		if !ok {
			return nil, errors.New("this client cannot bill in a share group")
		}
		return func(ctx context.Context, m *Meter) error { return biller.Bill(ctx, group, m) }, nil
	}
	copier, ok := w.client.(Copier)
	if !ok {
		return nil, errors.New("this client cannot copy a topic")
	}
	return func(ctx context.Context, m *Meter) error { return copier.Copy(ctx, group, m) }, nil
}

// stopLoop ends the loop, if one runs, and returns the number of records that are in no sample yet.
func (w *worker) stopLoop() (records int, err error) {
	l := w.loop
	if l == nil {
		return 0, nil
	}
	w.loop = nil
	l.cancel()
	l.meter.resume(nil)
	<-l.ended
	return l.unreported(), l.err
}

// awaitRecords waits until the loop has committed n records.
func (l *loop) awaitRecords(n int) error {
	for l.meter.total() < n {
		select {
		case <-l.ended:
			return l.failure()
		case <-time.After(10 * time.Millisecond):
		}
	}
	return nil
}

func (l *loop) unreported() int {
	n := l.meter.total() - l.reported
	l.reported += n
	return n
}

func (l *loop) failure() error { return errors.Join(errors.New("the loop has ended"), l.err) }

func (w *worker) share(ctx context.Context, job Job) (Sample, error) {
	ctx, cancel := context.WithTimeout(ctx, loopTimeout)
	defer cancel()
	untimed, err := w.addMembers(ctx, job)
	if err != nil {
		return Sample{}, err
	}
	var taken, records atomic.Int64
	sample, err := measure(job, func() error {
		return Each(job.IDs, job.IDs, func(i int) error {
			for taken.Add(1) <= int64(job.Transactions) {
				n, err := w.members[i](ctx)
				if err != nil {
					return err
				}
				records.Add(int64(n))
			}
			return nil
		})
	})
	sample.Units = int(records.Load())
	sample.Records = untimed + sample.Units
	return sample, err
}

// addMembers creates the members in the first job. Each commits a transaction, for which it has to
// wait for its assignment.
func (w *worker) addMembers(ctx context.Context, job Job) (int, error) {
	if w.members != nil {
		return 0, nil
	}
	sharer, ok := w.client.(Sharer)
	if !ok {
		return 0, errors.New("this client cannot join a share group")
	}
	w.members = make([]func(context.Context) (int, error), job.IDs)
	var records atomic.Int64
	err := Each(job.IDs, job.IDs, func(i int) (err error) {
		if w.members[i], err = sharer.Member(ctx, job.Prefix, fmt.Sprintf("%s-%d", job.Prefix, i)); err != nil {
			return err
		}
		n, err := w.members[i](ctx)
		records.Add(int64(n))
		return err
	})
	return int(records.Load()), err
}

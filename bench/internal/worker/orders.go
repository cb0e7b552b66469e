package worker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// Order is one call of a Publish job, which writes a record to [Job.Topic] and another to [Job.Payments].
type Order struct {
	Number         int64 // unique in the process
	Value, Payment []byte
	IsInvalid      bool // the payment gets no key, so the broker rejects it
}

// OrderWriter writes an order and its payment. It is called from several goroutines.
// For an invalid order, it returns nil only if the broker has rejected the payment.
type OrderWriter func(context.Context, Order) error

// Publisher is a Client that can run Publish jobs.
type Publisher interface {
	// OrderWriter initializes the transactional IDs that all callers share.
	OrderWriter(ctx context.Context) (OrderWriter, error)
}

// connectTime extends the ramp-up of the first job, so that every ID has written to every broker afterward.
const connectTime = 2 * time.Second

func (w *worker) publish(ctx context.Context, job Job) (_ Sample, err error) {
	if w.writeOrder == nil {
		publisher, ok := w.client.(Publisher)
		if !ok {
			return Sample{}, errors.New("this client cannot publish orders")
		}
		w.writeOrder, err = publisher.OrderWriter(ctx)
		if err != nil {
			return Sample{}, err
		}
		job.RampUp += connectTime
	}
	window := callWindow{duration: job.Duration}
	used, err := measure(job, func() error {
		window.rampUpEnd = time.Now().Add(job.RampUp)
		return Each(job.Callers, job.Callers, func(int) error { return w.writeOrders(ctx, job.RejectEvery, &window) })
	})
	if err != nil {
		return Sample{}, err
	}
	return window.sample(used), nil
}

// writeOrders is one caller. It returns after the window has closed.
func (w *worker) writeOrders(ctx context.Context, rejectEvery int64, window *callWindow) error {
	for phase := beforeWindow; phase != afterWindow; {
		number := w.orders.Add(1)
		values := w.values.transaction(int(number))
		order := Order{Number: number, Value: values[0], Payment: values[1]}
		order.IsInvalid = rejectEvery > 0 && number%rejectEvery == 0

		began := time.Now()
		if err := w.writeOrder(ctx, order); err != nil {
			return fmt.Errorf("order %d: %w", number, err)
		}
		if !order.IsInvalid {
			phase = window.addCommit(phase, time.Since(began))
		}
	}
	return nil
}

type windowPhase int

const (
	beforeWindow windowPhase = iota
	inWindow
	afterWindow
)

// callWindow is the timed part of a Publish job. It lasts from the first commit after the ramp-up to the first
// that is duration later. All callers are busy at both ends, so calls in flight neither raise nor lower the rate.
//
// The rate counts the calls that return in the window. The latencies are of the calls that begin in it,
// however late they return: a call that queues for a client can take longer than the whole window.
type callWindow struct {
	rampUpEnd time.Time
	duration  time.Duration

	mu           sync.Mutex
	phase        windowPhase
	opened       time.Time
	elapsed      time.Duration
	commits      int // in any phase
	timedCommits int
	latencies    []time.Duration
}

// addCommit records a successful call, and returns the phase in which the caller's next call begins.
func (w *callWindow) addCommit(beganIn windowPhase, latency time.Duration) windowPhase {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.commits++
	if beganIn == inWindow {
		w.latencies = append(w.latencies, latency)
	}
	now := time.Now()
	switch w.phase {
	case beforeWindow:
		if now.After(w.rampUpEnd) {
			w.phase = inWindow
			w.opened = now
		}
	case inWindow:
		w.timedCommits++
		w.elapsed = now.Sub(w.opened)
		if w.elapsed >= w.duration {
			w.phase = afterWindow
		}
	case afterWindow:
	}
	return w.phase
}

// sample gives the timed calls their share of what the whole job has used. All callers must have returned.
func (w *callWindow) sample(used Sample) Sample {
	slices.Sort(w.latencies)
	return Sample{
		Units:   w.timedCommits,
		Records: 2 * w.commits,
		Wall:    w.elapsed,
		P50:     w.latencies[len(w.latencies)/2],
		P99:     w.latencies[len(w.latencies)*99/100],
	}.scaledTo(used, w.commits)
}

package scheduler_test

import (
	"errors"
	"fmt"
	"time"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

type (
	config = scheduler.Config[*record]
	call   = scheduler.Call[*record]
	result = scheduler.Result[*record]
	commit = scheduler.Commit[*record]
	done   = scheduler.Done[*record]
	batch  = scheduler.Batch[*record]
)

// record is one delivery of an entry, or a copy of one.
type record struct{ *delivery }

var (
	start = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

	errHandler = errors.New("handler error")
	errBroker  = errors.New("broker error")
	errStuck   = errors.New("stuck")
)

// wiring is one of the ways in which txnloop and sharesink configure a scheduler.
type wiring string

const (
	byPartition     wiring = "partition"
	byKey           wiring = "key"
	shareSerial     wiring = "share"
	shareConcurrent wiring = "share-concurrent"
	sink            wiring = "sink"
	sinkAtLeastOnce wiring = "sink-at-least-once"
)

func (w wiring) config() config {
	cfg := config{
		Key:      func(r *record) (uint64, bool) { return uint64(r.key), r.key != 0 },
		Describe: func(r *record, err error) error { return &recordError{r.entry, err} },
		Detach: func(recs []*record) (copies []*record) {
			for _, r := range recs {
				copies = append(copies, &record{r.delivery})
			}
			return copies
		},
		Concurrency: 1, MaxRecords: 10, MaxBytes: 1 << 20,
		CommitWhenIdle: true, RetryFor: time.Second, DeadLetters: true, MaxBackoff: time.Second,
		CallTimeout: 30 * time.Second, StallAfter: 10 * time.Second, StopTimeout: 10 * time.Second,
		ErrStuck: errStuck, CallOp: "handle",
	}
	switch w {
	case byPartition:
	case byKey:
		cfg.Ordering, cfg.Concurrency = scheduler.ByKey, 4
	case shareSerial:
		cfg.Ordering, cfg.CommitRecords = scheduler.Unordered, 200
	case shareConcurrent:
		cfg.Ordering, cfg.CommitRecords, cfg.Concurrency = scheduler.Unordered, 200, 4
	case sink, sinkAtLeastOnce:
		cfg.Ordering, cfg.Retry, cfg.AtLeastOnce = scheduler.Unordered, scheduler.Postpone, w == sinkAtLeastOnce
		cfg.CommitRecords, cfg.MaxPending = 6, 6
		cfg.CommitWhenIdle, cfg.CallTimeout, cfg.StallAfter, cfg.ErrStuck = false, 0, 0, nil
	}
	cfg.IsolateRetries = cfg.Concurrency == 1
	return cfg
}

type recordError struct {
	entry *entry
	err   error
}

func (e *recordError) Error() string { return fmt.Sprintf("%v: %v", e.entry, e.err) }

// failed returns the result of a call or transaction whose records all get the same verdict.
func failed(op string, v scheduler.Verdict, err error) result {
	return result{Undo: true, Mark: scheduler.Mark{Verdict: v, Err: err}, Failure: &scheduler.Failure{Op: op, Err: err}}
}

func outputRejected() result {
	res := failed("produce", scheduler.Retry, errBroker)
	res.OutputRejected = true
	return res
}

func letterRejected() result {
	return result{Mark: scheduler.Mark{Verdict: scheduler.Requeue}, LetterRejected: true, Failure: scheduler.Ending("dead letter", 0, errBroker)}
}

func fatal() result {
	return result{
		Undo: true, Mark: scheduler.Mark{Verdict: scheduler.Reject, Err: errHandler},
		Notice: &scheduler.Failure{Op: "put", Fatal: true, Err: errHandler},
	}
}

func mark(res *result, r *record, v scheduler.Verdict) {
	if res.Marks == nil {
		res.Marks = make(map[*record]scheduler.Mark)
	}
	res.Marks[r] = scheduler.Mark{Verdict: v, Err: errHandler}
}

func lastDeliveryNotice() *scheduler.Failure {
	return &scheduler.Failure{Op: "last delivery", Fatal: true, Err: errHandler}
}

package handler

import (
	"encoding/binary"
	"time"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

// Positions in a tenant's value, after its index. ParallelCopy.java has them too.
const (
	failsAt = 4
	untilAt = 5
)

// SetCall writes into a value whether its call fails. After until, the call succeeds and takes no time,
// so that a loop catches up before the next measurement.
func SetCall(value []byte, fails bool, until time.Time) {
	if value[failsAt] = 0; fails {
		value[failsAt] = 1
	}
	binary.BigEndian.PutUint64(value[untilAt:], uint64(until.UnixMilli()))
}

// CallTenant is Call for a value of SetCall.
func CallTenant(job *worker.Job, value []byte) error {
	if time.Now().UnixMilli() > int64(binary.BigEndian.Uint64(value[untilAt:])) {
		return nil
	}
	if err := Call(job); err != nil || value[failsAt] == 0 {
		return err
	}
	return errInjected
}

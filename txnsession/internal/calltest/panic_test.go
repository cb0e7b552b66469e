package calltest_test

import (
	"errors"
	"runtime"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

var errPanic = errors.New("the program has panicked")

// catch returns errPanic if fn panics with it, as a server's middleware recovers a handler.
func catch(fn func() error) (err error) {
	defer func() {
		switch cause := recover(); cause {
		case nil:
		case errPanic:
			err = errPanic
		default:
			panic(cause)
		}
	}()
	return fn()
}

// The callbacks that may panic.
const (
	inPartitioner     = "partitioner"
	inBufferedHook    = "buffered hook"
	inPartitionedHook = "partitioned hook"
)

// trap makes a callback panic for one record.
type trap struct {
	place     string // empty if there is no trap
	goroutine string // the caller's

	hasSprung   bool
	isAfterCall bool // it has sprung on a goroutine of the library, where no caller can recover
}

func (c caller) drawTrap() trap {
	oneIn := 25
	if isEarly := c.recordCount() < 8; isEarly { // only the first records wait for metadata
		oneIn = 3
	}
	if !c.errs("panic in a callback", oneIn) {
		return trap{}
	}
	return trap{place: pick(c.dice, inPartitioner, inBufferedHook, inPartitionedHook), goroutine: thisGoroutine()}
}

func thisGoroutine() string {
	stack := make([]byte, 32)
	name, _, _ := strings.Cut(string(stack[:runtime.Stack(stack, false)]), "[")
	return name
}

func (w *world) springTrap(place string, r *record) {
	if r == nil || r.trap.place != place {
		return
	}
	isAfterCall := r.trap.goroutine != thisGoroutine()
	w.seen.note("panic for a record that has waited", isAfterCall)
	w.seen.note("panic in the "+place, true)
	r.trap.hasSprung, r.trap.isAfterCall = true, isAfterCall
	panic(errPanic)
}

// partitioner reads the key, so a record lands in the wrong partition if its key was overwritten first.
func (w *world) partitioner() kgo.Partitioner {
	return kgo.BasicConsistentPartitioner(func(string) func(*kgo.Record, int) int {
		return func(object *kgo.Record, partitions int) int {
			r := w.recordOf(object.Key)
			if r == nil {
				return 0
			}
			w.springTrap(inPartitioner, r)
			return r.id % partitions
		}
	})
}

// recordHooks get the caller's object, whose key may have been overwritten.
type recordHooks struct{ w *world }

func (h recordHooks) OnProduceRecordBuffered(object *kgo.Record) {
	r := h.w.recordIn(object)
	h.w.checkContext(r)
	h.w.springTrap(inBufferedHook, r)
}

func (h recordHooks) OnProduceRecordPartitioned(object *kgo.Record, _ int32) {
	h.w.springTrap(inPartitionedHook, h.w.recordIn(object))
}

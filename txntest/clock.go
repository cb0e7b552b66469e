package txntest

import (
	"slices"
	"sync"
	"time"
)

// clock is the time source for transactions, sessions and locks: real time plus
// the offset added by advance. All alarms share one timer, which runs only
// while an alarm is set.
type clock struct {
	mu      sync.Mutex
	ahead   time.Duration
	alarms  []*alarm // earliest first
	timer   *time.Timer
	closed  bool
	running sync.WaitGroup // callbacks in progress
	ringing sync.Mutex     // held by ring, so that advance waits for a ring started by the timer
}

// alarm is a scheduled callback.
type alarm struct {
	clock *clock
	at    time.Time
	fn    func()
}

func (k *clock) now() time.Time {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.nowLocked()
}

// lead returns how far the clock is ahead of the real time.
func (k *clock) lead() time.Duration {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.ahead
}

func (k *clock) nowLocked() time.Time { return time.Now().Add(k.ahead) }

// after schedules fn to run after d, on the timer's goroutine or in advance. fn
// may block on locks and on kfake. It can still run after stop, so it must
// check whether its work is still needed.
func (k *clock) after(d time.Duration, fn func()) *alarm {
	k.mu.Lock()
	defer k.mu.Unlock()
	a := &alarm{clock: k, at: k.nowLocked().Add(d), fn: fn}
	if !k.closed {
		at, _ := slices.BinarySearchFunc(k.alarms, a, func(x, y *alarm) int {
			if x.at.After(y.at) {
				return 1
			}
			return -1
		})
		k.alarms = slices.Insert(k.alarms, at, a)
		k.setLocked()
	}
	return a
}

// stop cancels the alarm, unless it has fired. The alarm may be nil.
func (a *alarm) stop() {
	if a == nil {
		return
	}
	k := a.clock
	k.mu.Lock()
	defer k.mu.Unlock()
	if i := slices.Index(k.alarms, a); i >= 0 {
		k.alarms = slices.Delete(k.alarms, i, i+1)
		k.setLocked()
	}
}

// setLocked sets the timer for the first alarm.
func (k *clock) setLocked() {
	if k.timer != nil {
		k.timer.Stop()
		k.timer = nil
	}
	if len(k.alarms) > 0 {
		k.timer = time.AfterFunc(k.alarms[0].at.Sub(k.nowLocked()), k.ring)
	}
}

// ring runs the callbacks that are due, sequentially and earliest first.
func (k *clock) ring() {
	k.ringing.Lock()
	defer k.ringing.Unlock()
	for {
		k.mu.Lock()
		if k.closed || len(k.alarms) == 0 || k.alarms[0].at.After(k.nowLocked()) {
			if !k.closed {
				k.setLocked()
			}
			k.mu.Unlock()
			return
		}
		a := k.alarms[0]
		k.alarms = k.alarms[1:]
		k.running.Add(1)
		k.mu.Unlock()
		a.fn()
		k.running.Done()
	}
}

// advance moves the clock, and returns when all callbacks that are due by then have
// returned.
func (k *clock) advance(d time.Duration) {
	k.mu.Lock()
	k.ahead += max(d, 0)
	k.mu.Unlock()
	k.ring()
}

// close cancels all alarms and waits for the callback that is running.
func (k *clock) close() {
	k.mu.Lock()
	k.closed, k.alarms = true, nil
	k.setLocked()
	k.mu.Unlock()
	k.running.Wait()
}

package testkit

import "time"

// Pause lets d pass on the clock of a testing/synctest bubble. Outside a bubble, wait for an event instead.
func Pause(d time.Duration) {
	time.Sleep(d) //nolint:forbidigo // the bubble's clock
}

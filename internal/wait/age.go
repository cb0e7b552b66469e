package wait

import "time"

// Age returns the time since t, including any time for which the machine was suspended.
//
// time.Since alone uses the monotonic clock, which may stop during a suspension. The wall clock keeps
// running, but can be set back. Age therefore returns the larger of their two results.
func Age(t time.Time) time.Duration {
	monotonic := time.Since(t)
	wall := time.Since(t.Round(0)) // Round(0) strips the monotonic reading
	return max(monotonic, wall)
}

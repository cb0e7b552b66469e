package query

import "time"

// A consumer, loop or sink checks its health at this interval, and reports what two checks in a row have
// found. A problem thus shows within 15 s.
const (
	CheckInterval = 4 * time.Second
	CheckTimeout  = 3 * time.Second
)

package heartbeat

import "time"

// Opt is an option for [Start]. If one is given twice, the last one wins.
type Opt interface{ heartbeatOpt() }

type onMissOpt func(missed int, left time.Duration, err error)

func (onMissOpt) heartbeatOpt() {}

// OnMiss sets a function to call after a failed beat, for example to log it.
// missed is the number of failures since the last success, left is the time
// until the deadline, and err is the beat's error.
//
// fn is also called for the last failure before the deadline, although no retry
// follows. It is not called for a [Permanent] error, or for a beat that returns
// after the deadline or after the loop was stopped.
//
// fn runs on the loop's goroutine, so the next beat waits for it. It must not
// call [Loop.Stop].
func OnMiss(fn func(missed int, left time.Duration, err error)) Opt { return onMissOpt(fn) }

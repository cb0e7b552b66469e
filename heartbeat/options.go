package heartbeat

import "time"

// Opt is an option for [Start]. If one is given twice, the last one wins.
type Opt interface{ heartbeatOpt() }

type onMissOpt func(missed int, left time.Duration, err error)

func (onMissOpt) heartbeatOpt() {}

// OnMiss sets a function to call after each failed beat that will be retried,
// for example to log it. missed is the number of failures since the last
// success, left is the time until the deadline, and err is the beat's error. fn
// is not called for a beat that stops the loop, or that was interrupted because
// the loop stopped.
//
// fn runs on the loop's goroutine, so the next beat waits for it. It must not
// call [Loop.Stop].
func OnMiss(fn func(missed int, left time.Duration, err error)) Opt { return onMissOpt(fn) }

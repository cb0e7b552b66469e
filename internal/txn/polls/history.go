package polls

import (
	"runtime"
	"sync"
	"weak"

	"github.com/twmb/franz-go/pkg/kgo"
)

// History is what is known about the polls of one consumer. It is safe for concurrent use. It must not refer to the
// kgo client, which could then never be collected.
type History struct {
	Runs        RunTracker
	Uncommitted Log
}

// histories maps a weak.Pointer[kgo.Client] to its *History. A consumer may be used with several sessions, so a
// session cannot hold its history.
var histories sync.Map

// Track returns the history of cl, which it creates on first use. The history is dropped when cl is collected.
func Track(cl *kgo.Client) *History {
	if h := Find(cl); h != nil {
		return h
	}
	key := weak.Make(cl)
	h, existed := histories.LoadOrStore(key, new(History))
	if !existed {
		runtime.AddCleanup(cl, func(key weak.Pointer[kgo.Client]) { histories.Delete(key) }, key)
	}
	return h.(*History)
}

// Find returns the history of cl, or nil if cl is nil or was never tracked.
func Find(cl *kgo.Client) *History {
	h, isTracked := histories.Load(weak.Make(cl))
	if !isTracked {
		return nil
	}
	return h.(*History)
}

package main

import (
	"math"
	"runtime"
	"strings"
)

// profileRate gives about 1,600 samples for 100 MiB, and so an error of about 2.5%.
const profileRate = 64 << 10

// liveHeap estimates the live bytes that the cluster did not allocate. Subtracting a baseline would not
// do: the cluster's log grows with the input, and its connections keep buffers as large as a fetch.
func liveHeap() int64 {
	runtime.GC()
	runtime.GC() // empties each sync.Pool
	var records []runtime.MemProfileRecord
	n, ok := runtime.MemProfile(nil, false)
	for !ok {
		records = make([]runtime.MemProfileRecord, n+100)
		n, ok = runtime.MemProfile(records, false)
	}
	var sum float64
	for _, r := range records[:n] {
		if r.InUseObjects() > 0 && !isCluster(r.Stack()) {
			bytes := float64(r.InUseBytes())
			sampled := 1 - math.Exp(-bytes/float64(r.InUseObjects())/profileRate) // the probability for one object
			sum += bytes / sampled
		}
	}
	return int64(sum)
}

func isCluster(stack []uintptr) bool {
	for frames := runtime.CallersFrames(stack); ; {
		f, more := frames.Next()
		if strings.Contains(f.Function, "/kfake.") || strings.Contains(f.Function, "/txntest.") {
			return true
		}
		if !more {
			return false
		}
	}
}

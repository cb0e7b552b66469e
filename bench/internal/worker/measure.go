package worker

import (
	"os"
	"runtime"
	"runtime/pprof"

	"github.com/ktxn/ktxn/bench/report"
)

// measure runs the timed part of a job and returns what the process used meanwhile.
func measure(job Job, timed func() error) (Sample, error) {
	if job.Profile != "" {
		f, err := os.Create(job.Profile)
		if err != nil {
			return Sample{}, err
		}
		defer f.Close()
		if err := pprof.StartCPUProfile(f); err != nil {
			return Sample{}, err
		}
		defer pprof.StopCPUProfile()
	}
	run := report.Begin()
	err := timed()
	used := run.Usage()
	return Sample{Wall: used.Wall, CPU: used.CPU, Allocs: used.Allocs}, err
}

// liveBytes returns the size of the reachable heap and of all stacks.
func liveBytes() int {
	runtime.GC()
	runtime.GC() // the contents of a sync.Pool survive one collection
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc + m.StackInuse)
}

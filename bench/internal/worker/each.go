package worker

import (
	"sync/atomic"

	"golang.org/x/sync/errgroup"
)

// Each calls f(0) to f(n-1) on the given number of goroutines, and returns the first error.
// After an error it starts no more calls. Unlike errgroup's SetLimit, it does not allocate
// per call, which would be counted against the client.
func Each(n, goroutines int, f func(i int) error) error {
	var (
		group errgroup.Group
		taken atomic.Int64
	)
	for range min(n, goroutines) {
		group.Go(func() error {
			for {
				i := int(taken.Add(1)) - 1
				if i >= n {
					return nil
				}
				if err := f(i); err != nil {
					taken.Store(int64(n))
					return err
				}
			}
		})
	}
	return group.Wait()
}

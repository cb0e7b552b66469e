package kafkatest

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"
)

// lock locks one of the files, and waits while all of them are locked.
func lock(ctx context.Context, paths ...string) (*os.File, error) {
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		for _, path := range paths {
			if f, err := tryLock(path); f != nil || err != nil {
				return f, err
			}
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("kafkatest: waiting for %s: %w", strings.Join(paths, " or "), context.Cause(ctx))
		case <-tick.C:
		}
	}
}

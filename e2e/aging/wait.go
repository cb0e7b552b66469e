package aging

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/ktxn/ktxn/internal/wait"
)

// stallTimeout is how long the run waits for something that should take a few seconds.
const stallTimeout = 2 * time.Minute

// await polls isDone. It fails after stallTimeout, with an error that names the event.
func await(ctx context.Context, event string, isDone func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	for !isDone() {
		if err := wait.SleepUnlessClosed(ctx, 50*time.Millisecond, nil); err != nil {
			return fmt.Errorf("waiting until %s: %w", event, err)
		}
	}
	return nil
}

func between(random *rand.Rand, shortest, longest time.Duration) time.Duration {
	return shortest + time.Duration(random.Int64N(int64(longest-shortest)))
}

// whileRunning calls work while run, the Run method of a loop or a view, is running. If run returns first, work's
// context is canceled. An error of run takes precedence, since it is usually why work has failed.
func whileRunning(ctx context.Context, run, work func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	result := make(chan error, 1)
	go func() {
		result <- run(ctx)
		cancel()
	}()
	workErr := work(ctx)
	cancel()
	if err := <-result; err != nil {
		return err
	}
	return workErr
}

package heartbeat_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ktxn/ktxn/heartbeat"
)

// The loop renews a lock until the lock turns out to have another owner.
func Example() {
	ctx := context.Background()
	interval, deadline := time.Millisecond, time.Minute
	renewals := 0
	renewLock := func(context.Context) error {
		if renewals++; renewals == 3 {
			return heartbeat.Permanent(errors.New("the lock has another owner"))
		}
		return nil
	}

	loop := heartbeat.Start(ctx, interval, deadline, func(ctx context.Context) (time.Duration, error) {
		return 0, renewLock(ctx)
	})
	<-loop.Done()
	fmt.Println("stopped:", loop.Err())
	// Output: stopped: the lock has another owner
}

func ExampleStart() {
	fenced := errors.New("fenced by another process")
	beats := 0
	l := heartbeat.Start(context.Background(), time.Millisecond, time.Minute,
		func(context.Context) (time.Duration, error) {
			beats++
			switch beats {
			case 1:
				return 0, nil
			case 2:
				return 0, errors.New("connection refused")
			}
			return 0, heartbeat.Permanent(fenced)
		},
		heartbeat.OnMiss(func(missed int, _ time.Duration, err error) {
			fmt.Println("missed", missed, "because:", err)
		}))
	<-l.Done()
	fmt.Println("beats:", beats)
	fmt.Println("ended:", l.Err())
	// Output:
	// missed 1 because: connection refused
	// beats: 3
	// ended: fenced by another process
}

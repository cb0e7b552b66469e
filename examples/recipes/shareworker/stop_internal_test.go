package main

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
)

func TestStoppedWorkerCommitsItsFinishedOrdersWithoutAWarning(t *testing.T) {
	for _, stopAfter := range []int{1, 40} {
		bubble.Run(t, func(t *testing.T, e *bubble.Env) {
			e.Write(slices.Repeat([]string{"tea"}, 50)...)
			log := new(testkit.Log)
			nc, err := e.Cluster.NewClient(kgo.WithLogger(log))
			require.NoError(t, err)
			defer nc.Close()
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			finished := 0
			require.NoError(t, run(ctx, nc, "biller", billAfter(func() error {
				finished++
				if finished == stopAfter {
					stop()
				}
				return nil
			})))
			require.Len(t, e.Committed("bills"), stopAfter)
			require.Empty(t, log.Lines("WARN"))

			require.NoError(t, shareWorker(e.Within(10*time.Second), e.Client))
			require.Len(t, e.Committed("bills"), 50)
		})
	}
}

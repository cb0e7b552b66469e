package worker_test

import (
	"context"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

// copier commits 10 records every 100 ms, and admits the next ones during a commit.
type copier struct {
	client

	groups, committed atomic.Int64
	err               error
}

func (c *copier) Copy(ctx context.Context, _ string, m *worker.Meter) error {
	c.groups.Add(1)
	time.Sleep(5 * time.Second) // the bubble's clock
	var commit sync.WaitGroup
	defer commit.Wait()
	for c.err == nil {
		if m.Admit(10); ctx.Err() != nil {
			break
		}
		time.Sleep(50 * time.Millisecond) // the bubble's clock
		commit.Wait()
		commit.Go(func() {
			time.Sleep(100 * time.Millisecond) // the bubble's clock
			c.committed.Add(10)
			m.Committed(10)
		})
	}
	return c.err
}

func TestCopyMeasuresFromCommitToCommitAndReportsEveryRecord(t *testing.T) {
	for name, test := range map[string]struct {
		keep            bool
		backlog, groups int
	}{
		"a group for each job":            {false, 10_000, 3},
		"suspended between jobs":          {true, 10_000, 1},
		"a new group when input runs low": {true, 400, 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var c copier
				job := worker.Job{Kind: worker.Copy, Duration: time.Second, Keep: test.keep, Backlog: test.backlog}
				samples, err := serveWith(t, &c, job, job, job)
				require.NoError(t, err)
				reported := 0
				for _, s := range samples {
					require.Equal(t, 100, s.Units)
					require.Equal(t, time.Second, s.Wall)
					reported += s.Records
				}
				require.EqualValues(t, c.committed.Load(), reported)
				require.EqualValues(t, test.groups, c.groups.Load())
			})
		})
	}
}

func TestWholeCopyFinishesItsInputAfterTheTimedPart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		samples, err := serveWith(t, new(copier), worker.Job{Kind: worker.Copy, Duration: time.Second, Whole: true, Backlog: 500})
		require.NoError(t, err)
		require.Equal(t, 100, samples[0].Units)
		require.Equal(t, time.Second, samples[0].Wall)
		require.GreaterOrEqual(t, samples[0].Records, 500)
	})
}

func TestReportNeedsARunningLoop(t *testing.T) {
	report := worker.Job{Kind: worker.Report}
	_, err := serveWith(t, new(counter), report)
	require.ErrorContains(t, err, "no loop")
	samples, err := serveWith(t, new(counter), worker.Job{Kind: worker.Follow, Keys: 10}, report)
	require.NoError(t, err)
	require.Positive(t, samples[1].CPU)
}

func TestFailedLoopFailsTheJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, err := serveWith(t, &copier{err: io.ErrClosedPipe}, worker.Job{Kind: worker.Copy})
		require.ErrorIs(t, err, io.ErrClosedPipe)
	})
}

// counter counts how often its loop is started.
type counter struct {
	client

	starts atomic.Int64
}

func (c *counter) Count(ctx context.Context, _ worker.Job, _ *worker.Meter) error {
	c.starts.Add(1)
	<-ctx.Done()
	return nil
}

func TestFollowRestartsALoopWithATableForEachJob(t *testing.T) {
	var c counter
	job := worker.Job{Kind: worker.Follow, Keys: 10}
	_, err := serveWith(t, &c, job, job, job)
	require.NoError(t, err)
	require.EqualValues(t, 3, c.starts.Load())
}

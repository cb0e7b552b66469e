package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/ktxn/ktxn/bench/internal/worker"
	"github.com/ktxn/ktxn/internal/wait"
)

const idleHead = `
| idle | CPU of the process | CPU of its PostgreSQL backends | statements/s | rows written/s | Kafka requests/s |
|---|---|---|---|---|---|
`

// measureIdle returns a blank line and a Markdown table of what relays use while there is nothing to send.
func measureIdle(ctx context.Context, s *servers, d time.Duration) (string, error) {
	var text strings.Builder
	for _, kind := range []relayKind{ktxnRelay, plainRelay} {
		watch := func(ctx context.Context, st *stage) (worker.Sample, error) {
			return worker.Sample{}, st.withRelay(ctx, kind, defaultBatch, func(ctx context.Context, active *process) error {
				costs, err := st.watchIdle(ctx, kind, active, d)
				for _, c := range costs {
					text.WriteString(c.line())
				}
				return err
			})
		}
		if _, err := trial(watch).run(ctx, s, ""); err != nil {
			return "", err
		}
	}
	return idleHead + text.String(), nil
}

// idleCPU measures the CPU time that an active relay, a standby and their backends use in a second. It is
// the sample's Wall, from which -against takes the ratio.
func idleCPU(d time.Duration) trial {
	return func(ctx context.Context, st *stage) (worker.Sample, error) {
		sample := worker.Sample{Units: 1}
		err := st.withRelay(ctx, ktxnRelay, defaultBatch, func(ctx context.Context, active *process) error {
			costs, err := st.watchIdle(ctx, ktxnRelay, active, d)
			for _, c := range costs {
				sample.Wall += time.Duration(float64(c.CPU+c.backendCPU) / c.Wall.Seconds())
			}
			return err
		})
		return sample, err
	}
}

// idleCost is what a relay has used while it was watched.
type idleCost struct {
	usage
	title      string
	backendCPU time.Duration
}

func (c idleCost) line() string {
	seconds := c.Wall.Seconds()
	return fmt.Sprintf("| %s | %.2f%% | %.2f%% | %.1f | %.1f | %.1f |\n", c.title, 100*c.CPU.Seconds()/seconds, 100*c.backendCPU.Seconds()/seconds,
		float64(c.Statements)/seconds, float64(c.RowsWritten)/seconds, float64(c.Requests)/seconds)
}

// idler is a relay that is being watched.
type idler struct {
	*process
	title    string
	backends map[int]time.Duration // their CPU time at the beginning
}

func (st *stage) watchIdle(ctx context.Context, kind relayKind, active *process, d time.Duration) (costs []idleCost, err error) {
	idlers := []*idler{{process: active, title: string(kind)}}
	if kind == ktxnRelay {
		var standby *process
		if ctx, standby, err = startProcess(ctx, st.spec(kind, defaultBatch)); err != nil {
			return nil, err
		}
		defer standby.stop()
		if err := st.await(ctx, fmt.Sprintf(`SELECT EXISTS (SELECT FROM pg_stat_activity WHERE application_name = '%s' AND query <> '' AND state = 'idle')`, applicationName(standby.Pid))); err != nil {
			return nil, err
		}
		idlers = []*idler{{process: active, title: "ktxn, active"}, {process: standby, title: "ktxn, standby"}}
	}
	if sending, err := active.end(); err != nil {
		return nil, err
	} else if sending.Requests == 0 || sending.RowsWritten == 0 {
		return nil, errors.New("the requests or writes for the first rows were not counted, so a zero would mean nothing")
	}
	for _, i := range idlers {
		if i.backends, err = st.backendTimes(ctx, i.Pid); err != nil {
			return nil, err
		}
		if err := i.begin(""); err != nil {
			return nil, err
		}
	}
	wait.Sleep(ctx, d)
	for _, i := range idlers {
		used, usageErr := i.end()
		backends, err := st.backendTimes(ctx, i.Pid)
		if err := errors.Join(usageErr, err); err != nil {
			return nil, err
		}
		var database time.Duration
		for pid, cpu := range backends {
			database += cpu - i.backends[pid]
		}
		costs = append(costs, idleCost{used, i.title, database})
	}
	return costs, nil
}

// backendTimes returns the CPU time of each of the server's processes that serves a relay.
func (s *servers) backendTimes(ctx context.Context, relayPid int) (map[int]time.Duration, error) {
	rows, err := s.db.QueryContext(ctx, `SELECT pid FROM pg_stat_activity WHERE application_name = $1`, applicationName(relayPid))
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	times := make(map[int]time.Duration)
	for rows.Next() {
		var pid int
		if err := rows.Scan(&pid); err != nil {
			return nil, err
		}
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/schedstat", pid)) // stat would round to 10 ms
		if err != nil {
			return nil, err
		}
		var cpu time.Duration
		if _, err := fmt.Sscan(string(stat), &cpu); err != nil {
			return nil, fmt.Errorf("the schedstat of process %d: %w", pid, err)
		}
		times[pid] = cpu
	}
	return times, rows.Err()
}

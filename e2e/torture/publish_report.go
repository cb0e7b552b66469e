package torture

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ktxn/ktxn/txnsession"
)

// TimelyLimit is the latency up to which a successful call is timely.
const TimelyLimit = 2 * time.Second

func (p *publication) isTimely() bool { return p.err == nil && p.took <= TimelyLimit }

// CallStats describes a set of calls of Publish. The latencies include those of failed calls.
type CallStats struct {
	Calls        int
	Committed    int
	NotCommitted int
	Unknown      int
	Timely       int // committed within TimelyLimit

	Median  time.Duration
	P99     time.Duration
	Slowest time.Duration

	LastErr error
}

// statsOf returns the stats of the calls for which includes is true.
func statsOf(calls []*publication, includes func(*publication) bool) CallStats {
	var s CallStats
	var latencies []time.Duration
	for _, c := range calls {
		if includes(c) {
			s.count(c)
			latencies = append(latencies, c.took.Round(time.Millisecond))
		}
	}
	if s.Calls == 0 {
		return s
	}
	slices.Sort(latencies)
	s.Median = latencies[s.Calls/2]
	s.P99 = latencies[s.Calls*99/100]
	s.Slowest = latencies[s.Calls-1]
	return s
}

func (s *CallStats) count(c *publication) {
	s.Calls++
	switch {
	case c.err == nil:
		s.Committed++
	case txnsession.IsNotCommitted(c.err):
		s.NotCommitted++
	default:
		s.Unknown++
	}
	if c.err != nil {
		s.LastErr = c.err
	}
	if c.isTimely() {
		s.Timely++
	}
}

// TimelyPercent returns the percentage of the calls that succeeded within [TimelyLimit].
func (s CallStats) TimelyPercent() float64 {
	return 100 * float64(s.Timely) / float64(max(s.Calls, 1))
}

// String returns the stats as text.
func (s CallStats) String() string {
	text := fmt.Sprintf("%d calls, %.2f%% succeeded within %v; median %v, p99 %v, slowest %v; committed %d, not committed %d, unknown %d",
		s.Calls, s.TimelyPercent(), TimelyLimit, s.Median, s.P99, s.Slowest, s.Committed, s.NotCommitted, s.Unknown)
	if s.LastErr != nil {
		text += fmt.Sprint("\n    last error: ", s.LastErr)
	}
	return text
}

// PublishReport counts what happened in a run of a publisher.
type PublishReport struct {
	Seed    uint64
	Freezes int
	Kills   int
	Cuts    int
	Faults  int // requests that the network has broken

	All      CallStats
	Visible  int // records that consumers see
	Violated int
}

// String returns the report as text.
func (r PublishReport) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d freezes, %d kills, %d cuts, %d requests broken by the network, seed %d\n", r.Freezes, r.Kills, r.Cuts, r.Faults, r.Seed)
	fmt.Fprintf(&b, "whole run: %v\n", r.All)
	if r.Visible == 0 {
		return b.String() + "no records were read\n"
	}
	fmt.Fprintf(&b, "visible records %d, violations %d\n", r.Visible, r.Violated)
	return b.String()
}

// OutageReport adds the phases of an outage to a PublishReport. A call belongs to the phase in which it was due.
type OutageReport struct {
	PublishReport

	Before     CallStats // all calls before the start of the outage
	Healthy    CallStats // the calls for other partitions, from the start of the outage until the restart begins
	Sick       CallStats // the calls for the sick partition in that time
	Recovering CallStats // the calls for other partitions after the restart has begun
	Recovered  CallStats // the calls for the sick partition once its node is in sync

	AfterOnset CallStats     // the part of Healthy after the onset
	LastMiss   time.Duration // from the start of the outage until the last call of Healthy that was not timely
}

// String returns the report as text.
func (r OutageReport) String() string {
	var b strings.Builder
	b.WriteString(r.PublishReport.String())
	fmt.Fprintf(&b, "warm-up: %v\n", r.Before)
	fmt.Fprintf(&b, "outage, other partitions: %v\n", r.Healthy)
	if r.LastMiss > 0 {
		fmt.Fprintf(&b, "  the last late or failed call was due %v after the start of the outage\n", r.LastMiss.Round(time.Millisecond))
	}
	if r.AfterOnset.Calls > 0 {
		fmt.Fprintf(&b, "  after the first %v: %v\n", onset, r.AfterOnset)
	}
	fmt.Fprintf(&b, "outage, sick partition: %v\n", r.Sick)
	fmt.Fprintf(&b, "from the restart, other partitions: %v\n", r.Recovering)
	fmt.Fprintf(&b, "after recovery, sick partition: %v\n", r.Recovered)
	return b.String()
}

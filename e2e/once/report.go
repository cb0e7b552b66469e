package once

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

// Figure names something that a run counts.
type Figure string

const (
	kills            Figure = "kills"
	stops            Figure = "stops beyond the lock"
	nodeKills        Figure = "nodes killed"
	leaderMoves      Figure = "leaders moved"
	coordinatorMoves Figure = "coordinators moved"
	trims            Figure = "trims of the claim log"
	suppressed       Figure = "redeliveries suppressed (records)"
	committed        Figure = "transactions committed"
	duplicates       Figure = "transactions aborted as duplicates"
	failed           Figure = "transactions that failed otherwise"

	// Only loops have these.
	longStops      Figure = "stops beyond the session timeout"
	terms          Figure = "shutdowns by SIGTERM"
	outages        Figure = "outages of the handler"
	failedInOutage Figure = "calls that failed in an outage"
	failedByChance Figure = "calls that failed by chance"
	failedAtPoison Figure = "calls that failed at a poison record"
)

// at returns the part of the kills or stops that was aimed at a point.
func (f Figure) at(p point) Figure { return f + ", " + Figure(p) }

// Report says what happened. It lacks what a worker had not yet reported when it was killed.
type Report struct {
	Config          Config
	Spec            kafkatest.Spec
	Took            time.Duration // until the group had no lag
	UnderFaults     int           // inputs that were in the output when the input and the faults ended
	Figures         map[Figure]int
	Warnings        map[string]int // that the library has logged, by their text
	HighestDelivery int32          // the highest delivery count of a record that a worker has processed
	Counts          []Count
	// Standstills has the times from the kill of a loop with an open transaction until a reader saw one
	// of its records. Those that overlap with the fault of a node are in StandstillsWithNode.
	Standstills, StandstillsWithNode []time.Duration
	Shutdowns                        []time.Duration // from SIGTERM to the exit
}

// Count says how often a reader has found the inputs in the committed output.
type Count struct {
	Reader                    string
	Once, Missing, Duplicated int      // inputs
	Foreign                   int      // records that are no input
	Poison, Rejected          int      // bad inputs among the dead letters
	Misplaced                 int      // good inputs among the dead letters, and bad ones in the output
	Ordered                   bool     // the order was checked
	OutOfOrder                int      // inputs behind a later one of their key
	Examples                  []string // the first inputs that are wrong
}

func newReport(cfg Config, spec kafkatest.Spec) Report {
	r := Report{Config: cfg, Spec: spec, Figures: make(map[Figure]int), Warnings: make(map[string]int)}
	for _, f := range r.required() {
		r.Figures[f] = 0
	}
	return r
}

// required returns the figures without which a right output would prove nothing.
func (r Report) required() []Figure {
	figures := []Figure{kills.at(afterCommit), stops}
	switch {
	case r.Config.Loop != "":
		figures = []Figure{kills.at(inTransaction), kills.at(afterCommit), longStops.at(afterPoll), longStops.at(inTransaction), terms, outages, failedInOutage, failedByChance, failedAtPoison}
	case !r.Config.NoClaimLog:
		figures = append(figures, trims, duplicates, suppressed)
	}
	if r.Config.KillNodeEvery > 0 {
		figures = append(figures, nodeKills)
		if r.Spec.Nodes > 1 {
			figures = append(figures, leaderMoves, coordinatorMoves)
		}
	}
	return figures
}

// check returns what the run has failed to show.
func (r Report) check() error {
	var errs []error
	for _, c := range r.Counts {
		switch {
		case c.Missing > 0, c.Foreign > 0, c.Misplaced > 0, c.OutOfOrder > 0, c.Duplicated > 0 && !r.Config.NoClaimLog:
			errs = append(errs, fmt.Errorf("the output is wrong: %v; it has %s", c, strings.Join(c.Examples, ", ")))
		case c.Duplicated == 0 && r.Config.NoClaimLog:
			errs = append(errs, fmt.Errorf("the run proves nothing: %s finds no duplicate without a claim log", c.Reader))
		case r.Config.Loop != "" && (c.Poison == 0 || c.Rejected == 0):
			errs = append(errs, errors.New("the run proves nothing: the input is too short for poison and rejected records"))
		}
	}
	for _, f := range r.required() {
		if r.Figures[f] == 0 {
			errs = append(errs, fmt.Errorf("the run proves nothing: it had no %s", f))
		}
	}
	if len(r.Standstills) > 0 && median(r.Standstills) > loopTransactionTimeout-sessionTimeout {
		errs = append(errs, errors.New("the work of killed members has waited for the transaction timeout"))
	}
	return errors.Join(errs...)
}

func median(times []time.Duration) time.Duration {
	return slices.Sorted(slices.Values(times))[len(times)/2]
}

func summary(times []time.Duration) string {
	if len(times) == 0 {
		return "none"
	}
	return fmt.Sprintf("median %.1f s, max %.1f s, of %d", median(times).Seconds(), slices.Max(times).Seconds(), len(times))
}

// String returns the count as one line.
func (c Count) String() string {
	line := fmt.Sprintf("%s reads %d inputs once, %d more than once, %d never, and %d other records", c.Reader, c.Once, c.Duplicated, c.Missing, c.Foreign)
	if c.Poison+c.Rejected+c.Misplaced > 0 {
		line += fmt.Sprintf("; %d poison and %d rejected ones are dead letters, %d are in the wrong topic", c.Poison, c.Rejected, c.Misplaced)
	}
	if c.Ordered {
		line += fmt.Sprintf("; %d are out of order", c.OutOfOrder)
	}
	return line
}

// String returns the report as text.
func (r Report) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "Kafka %s, nodes %d, workers %d, partitions %d, claim log %t, seed %d\n", r.Spec.Version, r.Spec.Nodes, r.Config.workers(), r.Config.partitions(), r.Config.hasClaimLog(), r.Config.Seed)
	for setting := range strings.FieldsSeq(r.Spec.Overrides) {
		fmt.Fprintf(&b, "  broker: %s\n", setting)
	}
	settings := r.Config.groupSettings(r.Spec.Version)
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		fmt.Fprintf(&b, "  group: %s=%s\n", name, settings[name])
	}
	fmt.Fprintf(&b, "%d records in %v, %d processed by then, all after %v", r.Config.Records, r.Config.Duration, r.UnderFaults, r.Took.Round(time.Second))
	if r.Config.Loop == "" {
		fmt.Fprintf(&b, ", highest delivery count %d\n", r.HighestDelivery)
	} else {
		fmt.Fprintf(&b, "\ntxnloop, %s: session timeout %v, transaction timeout %v, RetryFor %v\n", r.Config.Loop, sessionTimeout, loopTransactionTimeout, retryFor)
		fmt.Fprintf(&b, "  standstill after a kill: %s\n  the same with a node's fault: %s\n  shutdown: %s\n", summary(r.Standstills), summary(r.StandstillsWithNode), summary(r.Shutdowns))
	}
	for _, f := range slices.Sorted(maps.Keys(r.Figures)) {
		fmt.Fprintf(&b, "%8d %s\n", r.Figures[f], f)
	}
	for _, text := range slices.Sorted(maps.Keys(r.Warnings)) {
		fmt.Fprintf(&b, "%8d warnings: %s\n", r.Warnings[text], text)
	}
	for _, c := range r.Counts {
		fmt.Fprintln(&b, c)
	}
	return b.String()
}

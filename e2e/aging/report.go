package aging

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Report counts what happened.
type Report struct {
	Seed     uint64
	Duration time.Duration // as configured
	Elapsed  time.Duration

	Cleanings     map[string]int // compactions of a partition, by topic; a lower bound
	LogStartMoves int            // deletions by retention

	Tables map[string]*TableReport
	Views  map[string]*ViewReport

	Violated   int
	Violations []string // the first ones
}

func newReport(cfg Config) Report {
	return Report{
		Seed:      cfg.Seed,
		Duration:  cfg.Duration,
		Cleanings: make(map[string]int),
		Tables:    make(map[string]*TableReport),
		Views:     make(map[string]*ViewReport),
	}
}

// TableReport counts what happened to one table.
type TableReport struct {
	Restarts      int
	LongDowntimes int // restarts after more than the changelog's retention
	EmptySegments int // restarts while the changelog's oldest segment was empty
	// AcceptedLosses counts the starts that have failed because retention had deleted values that the input may need.
	AcceptedLosses int

	Reads     int // committed calls that found what they should
	Restored  int // of these, with a value from an earlier process
	Outlasted int // with a value that has expired while the input waited
	Expired   int // without a value, because it had expired
	AtExpiry  int // so close to the expiry that either result was allowed
	// AfterLoss counts the reads of a value that retention may have deleted, so that either result was allowed.
	AfterLoss int
}

func (t *TableReport) addRead(kind readKind) {
	t.Reads++
	switch kind {
	case readRestored:
		t.Restored++
	case readOutlasted:
		t.Outlasted++
	case readExpired:
		t.Expired++
	case readAtExpiry:
		t.AtExpiry++
	case readAfterLoss:
		t.AfterLoss++
	}
}

// ViewReport counts the loads of one kind of view.
type ViewReport struct {
	Loads   int
	Keys    int // in all loads
	Slowest time.Duration
}

func (v *ViewReport) addLoad(keys int, took time.Duration) {
	v.Loads++
	v.Keys += keys
	v.Slowest = max(v.Slowest, took)
}

// String returns the report as text.
func (r Report) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%v of %v, seed %d\n", r.Elapsed.Round(time.Second), r.Duration, r.Seed)
	for _, topic := range slices.Sorted(maps.Keys(r.Cleanings)) {
		fmt.Fprintf(&b, "cleanings of %s: at least %d\n", topic, r.Cleanings[topic])
	}
	fmt.Fprintf(&b, "log starts moved by retention: %d\n", r.LogStartMoves)
	for _, name := range slices.Sorted(maps.Keys(r.Tables)) {
		t := r.Tables[name]
		fmt.Fprintf(&b, "table %s: restarts %d, after more than the retention %d, with an empty oldest segment %d\n", name, t.Restarts, t.LongDowntimes, t.EmptySegments)
		fmt.Fprintf(&b, "  right reads %d: of restored values %d, of values that expired meanwhile %d, of expired values %d, too close to the expiry to tell %d\n",
			t.Reads, t.Restored, t.Outlasted, t.Expired, t.AtExpiry)
		if t.AcceptedLosses > 0 {
			fmt.Fprintf(&b, "  accepted losses %d, with reads of values that retention may have deleted %d\n", t.AcceptedLosses, t.AfterLoss)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(r.Views)) {
		v := r.Views[name]
		fmt.Fprintf(&b, "views of %s: loads %d, keys %d, slowest load %v\n", name, v.Loads, v.Keys, v.Slowest.Round(time.Millisecond))
	}
	fmt.Fprintf(&b, "violations %d\n", r.Violated)
	return b.String()
}

// checkAged fails unless the run has exercised what it is meant to test. The rates are at most a third of the usual
// ones, so that a busy machine reaches them too.
func (r Report) checkAged() error {
	var lacks []error
	require := func(what string, count int, perMinute float64) {
		if least := max(1, int(perMinute*r.Duration.Minutes())); count < least {
			lacks = append(lacks, fmt.Errorf("the run proves nothing: it has %d %s, and needs %d", count, what, least))
		}
	}
	const once = 0
	allCleanings := 0
	for topic, cleanings := range r.Cleanings {
		require("cleanings of "+topic, cleanings, 2)
		allCleanings += cleanings
	}
	require("cleanings in all", allCleanings, 15)
	require("moves of a log start", r.LogStartMoves, 2)
	for name, t := range r.Tables {
		require("restarts of table "+name, t.Restarts, 1)
		require("reads of restored values in table "+name, t.Restored, 1)
	}
	require("restarts with an empty oldest segment", r.Tables[monthTable.name].EmptySegments, once)
	require("downtimes beyond the retention", r.Tables[secondsTable.name].LongDowntimes, once)
	require("losses that a restore has reported", r.Tables[secondsTable.name].AcceptedLosses, once)
	require("reads of values that expired while the input waited", r.Tables[secondsTable.name].Outlasted, once)
	require("reads of expired values", r.Tables[secondsTable.name].Expired, 1)
	for name, v := range r.Views {
		require("loads of "+name, v.Loads, 1)
	}
	return errors.Join(lacks...)
}

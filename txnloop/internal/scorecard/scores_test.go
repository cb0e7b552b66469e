package scorecard_test

import (
	"fmt"
	"strconv"
	"strings"
)

type metric int

const (
	speed metric = iota
	fetched
	delay
	repeated
	buffer
	requests
	heap
	standstill
	fetches
	p50
	p99
	numMetrics
)

// scores holds the value of each metric for one workload.
type scores [numMetrics]float64

// notMeasured is the value of a metric that a workload does not have.
const notMeasured = -1

// tolerance is by how much a value may be worse than the stored one: a constant, plus a fraction of the part
// of the stored value that exceeds floor.
type tolerance struct{ absolute, relative, floor float64 }

func (t tolerance) at(stored float64) float64 { return t.absolute + t.relative*max(0, stored-t.floor) }

var columns = [numMetrics]struct {
	name      string
	decimals  int
	tolerance tolerance
}{
	speed: {"speed", 3, tolerance{absolute: 0.002, relative: 0.05}},
	// Only the bytes that are fetched again vary between runs, so the limit is tight where there are none.
	fetched:  {"fetched", 2, tolerance{absolute: 0.10, relative: 0.40, floor: 1}},
	delay:    {"delay", 2, tolerance{absolute: 0.30, relative: 0.20}},
	repeated: {"repeated", 0, tolerance{absolute: 20, relative: 0.20}},
	// How much waits outside a full buffer depends on the order of the partitions in a response.
	buffer:   {"buffer", 2, tolerance{absolute: 0.15, relative: 0.60, floor: 0.6}},
	requests: {"requests", 0, tolerance{absolute: 40, relative: 0.15}},
	// The heap is a single sample, which may come before or after a response.
	heap:       {"heap", 2, tolerance{absolute: 0.50}},
	standstill: {"standstill", 0, tolerance{absolute: 5, relative: 0.25}},
	fetches:    {"fetches", 1, tolerance{absolute: 0.5, relative: 0.15}},
	p50:        {"p50", 0, tolerance{absolute: 1, relative: 0.10}},
	p99:        {"p99", 0, tolerance{absolute: 1, relative: 0.10}},
}

// noise multiplies the tolerances of the workloads that vary more than the others between runs. Each
// resulting tolerance exceeds the range that -samples shows, so the test passes whichever run was stored.
var noise = card{
	"batch-p12-delay":          {fetched: 2, requests: 2},
	"batch-p200-small-batches": {buffer: 2},
	"zipf-p12-c16":             {fetched: 2},
	"zipf-p48-c256-delay":      {speed: 2, fetched: 2},
	"share-p12-c16-members":    {speed: 8, standstill: 2},
	"one-key-p100-c128":        {speed: 3, fetched: 3, requests: 5, heap: 2, standstill: 2},
	"beside-backlog-p48":       {fetched: 2, requests: 2},
	"beside-backlog-p12-c16":   {fetched: 2},
	"beside-failing-p12":       {fetched: 2},
	"share-beside-slow-c16":    {speed: 2, fetched: 2, delay: 25, requests: 5, standstill: 3},
	"share-beside-failing-c16": {speed: 2},
}

// worseBy returns how much worse value is than base. It is negative if value is better.
func (m metric) worseBy(value, base float64) float64 {
	if m == speed {
		return base - value
	}
	return value - base
}

func (m metric) format(value float64) string {
	if value == notMeasured {
		return "-"
	}
	return strconv.FormatFloat(value, 'f', columns[m].decimals, 64)
}

// extremes returns the best and the worst value of each metric.
func extremes(samples []scores) (best, worst scores) {
	best, worst = samples[0], samples[0]
	for _, s := range samples {
		for m := range numMetrics {
			if m.worseBy(s[m], best[m]) < 0 {
				best[m] = s[m]
			}
			if m.worseBy(s[m], worst[m]) > 0 {
				worst[m] = s[m]
			}
		}
	}
	return best, worst
}

// regressions describes each metric that is worse than the stored one by more than its tolerance.
func (w workload) regressions(stored, current scores) (found []string) {
	for m := range numMetrics {
		name, allowed := columns[m].name, max(1, noise[w.name][m])*columns[m].tolerance.at(stored[m])
		switch {
		case (stored[m] == notMeasured) != (current[m] == notMeasured):
			found = append(found, fmt.Sprintf("%s is %s, but the stored value is %s", name, m.format(current[m]), m.format(stored[m])))
		case stored[m] != notMeasured && m.worseBy(current[m], stored[m]) > allowed:
			found = append(found, fmt.Sprintf("%s is %s, worse than the stored %s by more than %s", name, m.format(current[m]), m.format(stored[m]), m.format(allowed)))
		}
	}
	return found
}

// formatTable returns aligned lines: a header, and one line for each workload for which cell has text.
func formatTable(cell func(name string, m metric) string) string {
	rows := [][]string{{"workload"}}
	for _, c := range columns {
		rows[0] = append(rows[0], c.name)
	}
	for _, w := range workloads {
		row := []string{w.name}
		for m := range numMetrics {
			row = append(row, cell(w.name, m))
		}
		if row[1] != "" {
			rows = append(rows, row)
		}
	}
	var widths [1 + numMetrics]int
	for _, row := range rows {
		for i, text := range row {
			widths[i] = max(widths[i], len(text))
		}
	}
	var table strings.Builder
	for _, row := range rows {
		fmt.Fprintf(&table, "%-*s", widths[0], row[0])
		for i := 1; i < len(row); i++ {
			fmt.Fprintf(&table, "  %*s", widths[i], row[i])
		}
		table.WriteByte('\n')
	}
	return table.String()
}

// card holds scores by the name of the workload.
type card map[string]scores

func (c card) String() string {
	return formatTable(func(name string, m metric) string {
		if s, ok := c[name]; ok {
			return m.format(s[m])
		}
		return ""
	})
}

func parseCard(text string) (card, error) {
	c := make(card)
	_, body, _ := strings.Cut(text, "\n")
	for line := range strings.Lines(body) {
		fields := strings.Fields(line)
		if len(fields) != 1+int(numMetrics) {
			return nil, fmt.Errorf("line %q must have a name and %d values", line, numMetrics)
		}
		var s scores
		for m, field := range fields[1:] {
			if s[m] = notMeasured; field == "-" {
				continue
			}
			var err error
			if s[m], err = strconv.ParseFloat(field, 64); err != nil {
				return nil, fmt.Errorf("line %q: %w", line, err)
			}
		}
		c[fields[0]] = s
	}
	return c, nil
}

package pages

import (
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ktxn/ktxn/bench/internal/result"
)

// published has the methods that pages call. Those that return a table take a regular expression for the whole names of
// its rows. A single result is rounded as in the tables, so that a reader finds the same number there.
type published struct {
	rows      []result.Row
	scorecard string
}

// Table has all columns of some rows.
func (p published) Table(names string) (string, error) {
	return p.table(names, func(rows []result.Row) string {
		rows = Telling(rows)
		return result.PageTable(rows) + result.ConnectionTable(rows) + result.IsolationTable(rows) + printedTables(rows)
	})
}

// Rates has only ktxn's own rate in some rows.
func (p published) Rates(names string) (string, error) { return p.table(names, result.RateTable) }

// Machines lists the machines on which the rows were measured.
func (p published) Machines() string {
	var machines []string
	for _, r := range p.rows {
		machine := r.Origin.Machine
		if machine != "" && !slices.Contains(machines, machine) {
			machines = append(machines, machine)
		}
	}
	return strings.Join(machines, "; ")
}

// Ratio is how many times better ktxn is than a peer.
func (p published) Ratio(name, peer string) (string, error) {
	return p.number(name, peer, func(r result.Row, s result.Side) float64 {
		mid, _, _ := r.Ratio(s)
		return mid
	})
}

// Rate is ktxn's units per second.
func (p published) Rate(name string) (string, error) { return p.number(name, "ktxn", result.Row.Rate) }

// Seconds is the duration of a side's turn.
func (p published) Seconds(name, side string) (string, error) {
	return p.median(name, side, result.Row.Seconds)
}

// Memory is a side's memory in KB.
func (p published) Memory(name, side string) (string, error) {
	return p.median(name, side, result.Row.Kilobytes)
}

// Worst is the worst value in a column of txnloop's scorecard, among the workloads whose names match.
func (p published) Worst(column, workloads string) (string, error) {
	text, err := os.ReadFile(p.scorecard)
	if err != nil {
		return "", err
	}
	names, err := regexp.Compile("^(?:" + workloads + ")$")
	if err != nil {
		return "", err
	}
	head, body, _ := strings.Cut(string(text), "\n")
	i := slices.Index(strings.Fields(head), column)
	var values []float64
	for line := range strings.Lines(body) {
		if cells := strings.Fields(line); 0 < i && i < len(cells) && names.MatchString(cells[0]) {
			if x, err := strconv.ParseFloat(cells[i], 64); err == nil {
				values = append(values, x)
			}
		}
	}
	switch {
	case len(values) == 0:
		return "", fmt.Errorf("the scorecard has no value of %q for %q", column, workloads)
	case column == "speed":
		return twoDigits(slices.Min(values)), nil
	}
	return twoDigits(slices.Max(values)), nil
}

// Telling returns the rows without earlier commits, and without the ratios that are too vague to publish.
// It leaves out a row that needs a peer and has none left.
func Telling(rows []result.Row) (kept []result.Row) {
	for _, r := range rows {
		r = r.WithoutEarlier()
		if r.HasRatios() {
			peers := slices.DeleteFunc(slices.Clone(r.Sides[1:]), r.IsVague)
			if len(peers) == 0 {
				continue
			}
			r.Sides = slices.Concat(r.Sides[:1], peers)
		}
		kept = append(kept, r)
	}
	return kept
}

func (p published) table(names string, render func([]result.Row) string) (string, error) {
	pattern, err := regexp.Compile("^(?:" + names + ")$")
	if err != nil {
		return "", err
	}
	rows := slices.DeleteFunc(slices.Clone(p.rows), func(r result.Row) bool { return !pattern.MatchString(r.Name) })
	if table := render(rows); len(rows) > 0 && table != "" {
		return block(table), nil
	}
	return "", fmt.Errorf("the results have nothing to show for %q", names)
}

// printedTables leaves out what a program has printed besides its table.
func printedTables(rows []result.Row) string {
	var b strings.Builder
	for _, r := range rows {
		for line := range strings.Lines(r.Markdown) {
			if strings.HasPrefix(line, "|") {
				b.WriteString(line)
			}
		}
	}
	return b.String()
}

// block adds the blank lines without which Markdown takes a table for part of the comments.
func block(table string) string { return "\n\n" + strings.TrimSpace(table) + "\n\n" }

func (p published) number(name, side string, of func(result.Row, result.Side) float64) (string, error) {
	for _, r := range Telling(p.rows) {
		if i := slices.IndexFunc(r.Sides, func(s result.Side) bool { return s.Name == side }); r.Name == name && r.HasRatios() && i >= 0 {
			return result.Number(of(r, r.Sides[i])), nil
		}
	}
	return "", fmt.Errorf("the results have no telling ratio in row %q for %q", name, side)
}

// median is for a value of one side alone, which a vague ratio does not affect.
func (p published) median(name, side string, of func(result.Row, result.Side) float64) (string, error) {
	for _, r := range p.rows {
		if i := slices.IndexFunc(r.Sides, func(s result.Side) bool { return s.Name == side }); r.Name == name && r.HasRatios() && i >= 0 {
			return result.Number(of(r, r.Sides[i])), nil
		}
	}
	return "", fmt.Errorf("the results have no samples in row %q for %q", name, side)
}

func twoDigits(x float64) string {
	switch {
	case x < 0.995:
		return fmt.Sprintf("%.2f", x)
	case x < 9.95:
		return fmt.Sprintf("%.1f", x)
	}
	step := math.Pow10(int(math.Log10(math.Round(x))) - 1)
	return result.Thousands(int(math.Round(x/step) * step))
}

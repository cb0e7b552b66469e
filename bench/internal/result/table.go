package result

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

var columns = []string{"row", "peer", "ratio (range)", "ktxn / peer", "p50, ms", "p99, ms", "CPU, µs", "allocations", "memory, KB", "rounds", "requests a second"}

// Table returns a Markdown table with a line for each peer of each row that has ratios.
func Table(rows []Row) string { return table(rows, len(columns)) }

// ShortTable is Table without the columns after the row's own metric.
func ShortTable(rows []Row) string { return table(rows, 4) }

// RateTable returns a Markdown table of ktxn's own rates, without peers.
func RateTable(rows []Row) string {
	lines := make([][]string, 0, len(rows))
	for _, r := range withRatios(rows) {
		rate := r.Rate(r.Sides[0])
		lines = append(lines, []string{r.Title, Number(rate) + " a second"})
	}
	return markdown([]string{"row", "ktxn"}, lines)
}

// PageTable is Table without the columns that are empty, or that have the usual ten rounds in every line.
func PageTable(rows []Row) string {
	head, lines := slices.Clone(columns), tableLines(rows, len(columns))
	for i := range slices.Backward(columns) {
		saysSomething := func(cells []string) bool { return cells[i] != "" && (columns[i] != "rounds" || cells[i] != "10") }
		if slices.ContainsFunc(lines, saysSomething) {
			continue
		}
		head = slices.Delete(head, i, i+1)
		for j := range lines {
			lines[j] = slices.Delete(lines[j], i, i+1)
		}
	}
	return markdown(head, lines)
}

func table(rows []Row, width int) string { return markdown(columns[:width], tableLines(rows, width)) }

func tableLines(rows []Row, width int) (lines [][]string) {
	for _, r := range withRatios(rows) {
		title := r.Title
		for _, peer := range r.Sides[1:] {
			lines = append(lines, append([]string{title}, r.cells(peer)...)[:width])
			title = ""
		}
	}
	return lines
}

// ConnectionTable returns a blank line and a Markdown table of the connection counts, if there are any.
func ConnectionTable(rows []Row) string {
	var lines [][]string
	for _, r := range rows {
		if r.Metric != Connections {
			continue
		}
		title := r.Title
		for _, s := range r.Sides {
			c := s.Connections
			lines = append(lines, []string{title, s.Name, strconv.Itoa(c.Initialized), strconv.Itoa(c.Busy), strconv.Itoa(c.Later)})
			title = ""
		}
	}
	if len(lines) == 0 {
		return ""
	}
	return "\n" + markdown([]string{"connections per broker", "client", "initialized", "under load", "a minute later"}, lines)
}

func markdown(head []string, lines [][]string) string {
	if len(lines) == 0 {
		return ""
	}
	var b strings.Builder
	fmt.Fprintf(&b, "| %s |\n|%s\n", strings.Join(head, " | "), strings.Repeat("---|", len(head)))
	for _, cells := range lines {
		fmt.Fprintf(&b, "| %s |\n", strings.Join(cells, " | "))
	}
	return b.String()
}

func (r Row) cells(peer Side) []string {
	both := func(metric func(worker.Sample) float64) string {
		ours, theirs := r.Sides[0].median(metric), peer.median(metric)
		if ours == 0 && theirs == 0 {
			return ""
		}
		return Number(ours) + " / " + Number(theirs)
	}
	memory := both(kilobytes)
	p50 := both(func(s worker.Sample) float64 { return s.P50.Seconds() * 1e3 })
	p99 := both(func(s worker.Sample) float64 { return s.P99.Seconds() * 1e3 })
	cpu := both(r.cpu)
	var metric, requests string
	switch r.Metric {
	case Memory:
		metric, memory = memory+" KB", ""
	case Bytes:
		metric, memory = both(r.cost)+" B", ""
	case Time:
		metric = both(func(s worker.Sample) float64 { return r.cost(s) * 1e3 }) + " ms"
	case Latency:
		metric = "p50 " + p50 + " ms, p99 " + p99 + " ms"
		p50, p99 = "", ""
	case CPU:
		metric, cpu = both(func(s worker.Sample) float64 { return r.cost(s) * 100 })+"% of a core", ""
		requests = both(func(s worker.Sample) float64 { return float64(s.Requests) / s.Wall.Seconds() })
	case UnitCPU:
		metric, cpu = cpu+" µs", ""
	case RecordRate:
		metric = both(func(s worker.Sample) float64 { return r.rate(s) / 1e6 }) + " M records/s"
	default:
		metric = both(r.rate) + " a second"
	}
	mid, low, high := r.Ratio(peer)
	return []string{
		peer.Name,
		fmt.Sprintf("**%s** (%s to %s)", Number(mid), Number(low), Number(high)),
		metric,
		p50,
		p99,
		cpu,
		both(func(s worker.Sample) float64 { return float64(s.Allocs) / r.units(s) }),
		memory,
		strconv.Itoa(len(peer.Samples)),
		requests,
	}
}

// Number rounds to three digits and at most two decimals. 0 means not measured.
func Number(x float64) string {
	switch {
	case x == 0:
		return "-"
	case x < 9.995:
		return fmt.Sprintf("%.2f", x)
	case x < 99.95:
		return fmt.Sprintf("%.1f", x)
	}
	step := math.Pow10(int(math.Log10(math.Round(x))) - 2)
	return Thousands(int(math.Round(x/step) * step))
}

// Thousands formats a count as in 10,000.
func Thousands(n int) string {
	if n < 1000 {
		return strconv.Itoa(n)
	}
	return fmt.Sprintf("%s,%03d", Thousands(n/1000), n%1000)
}

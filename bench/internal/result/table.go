package result

import (
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

const tableHead = `| row | peer | ratio (range) | ktxn / peer | p99, ms | CPU, µs | allocations | memory, KB | rounds |
|---|---|---|---|---|---|---|---|---|
`

// Table returns a Markdown table with a line for each peer of each row.
func Table(rows []Row) string {
	var b strings.Builder
	b.WriteString(tableHead)
	for _, r := range rows {
		title := r.Title
		for _, peer := range r.Sides[1:] {
			fmt.Fprintf(&b, "| %s | %s |\n", title, strings.Join(r.cells(peer), " | "))
			title = ""
		}
	}
	return b.String()
}

func (r Row) cells(peer Side) []string {
	both := func(metric func(worker.Sample) float64) string {
		ours, theirs := r.Sides[0].median(metric), peer.median(metric)
		if ours == 0 && theirs == 0 {
			return ""
		}
		return number(ours) + " / " + number(theirs)
	}
	memory := both(func(s worker.Sample) float64 { return float64(s.Memory) / 1e3 })
	var metric string
	switch r.Metric {
	case Memory:
		metric, memory = memory+" KB", ""
	case Time:
		metric = both(func(s worker.Sample) float64 { return r.cost(s) * 1e3 }) + " ms"
	case RecordRate:
		metric = both(func(s worker.Sample) float64 { return 1e-6 / r.cost(s) }) + " M records/s"
	default:
		metric = both(func(s worker.Sample) float64 { return 1 / r.cost(s) }) + " a second"
	}
	mid, low, high := r.ratio(peer)
	return []string{
		peer.Name,
		fmt.Sprintf("**%s** (%s to %s)", number(mid), number(low), number(high)),
		metric,
		both(func(s worker.Sample) float64 { return s.P99.Seconds() * 1e3 }),
		both(func(s worker.Sample) float64 { return s.CPU.Seconds() * 1e6 / r.units(s) }),
		both(func(s worker.Sample) float64 { return float64(s.Allocs) / r.units(s) }),
		memory,
		strconv.Itoa(len(peer.Samples)),
	}
}

// number rounds to three digits and at most two decimals. 0 means not measured.
func number(x float64) string {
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

package result

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

// IsolationTable returns a blank line and a Markdown table of the Isolation rows, if there are any.
func IsolationTable(rows []Row) string {
	var lines [][]string
	for _, r := range rows {
		if r.Metric != Isolation {
			continue
		}
		title := r.Title
		for _, s := range r.Sides {
			lines = append(lines,
				append([]string{title, s.Name, "in other partitions"}, s.isolationCells(func(p worker.TenantP99) time.Duration { return p.OtherPartitions })...),
				append([]string{"", "", "all"}, s.isolationCells(func(p worker.TenantP99) time.Duration { return p.All })...))
			title = ""
		}
	}
	if len(lines) == 0 {
		return ""
	}
	return "\n" + markdown([]string{"isolation", "client", "healthy tenants", "p99 with / without the three (range)", "p99, ms", "pairs"}, lines)
}

func (s Side) isolationCells(p99 func(worker.TenantP99) time.Duration) []string {
	troubled := func(pair worker.Sample) float64 { return p99(pair.Troubled).Seconds() * 1e3 }
	calm := func(pair worker.Sample) float64 { return p99(pair.Calm).Seconds() * 1e3 }
	ratios := make([]float64, len(s.Samples))
	for i, pair := range s.Samples {
		ratios[i] = troubled(pair) / calm(pair)
	}
	return []string{
		fmt.Sprintf("**%s** (%s to %s)", Number(median(ratios)), Number(slices.Min(ratios)), Number(slices.Max(ratios))),
		Number(s.median(troubled)) + " / " + Number(s.median(calm)),
		strconv.Itoa(len(ratios)),
	}
}

package metrics_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/ktxn/ktxn/internal/testkit/pagetable"
	"github.com/ktxn/ktxn/metrics"
)

// pageTables are the tables of docs/reference/metrics.md. A metric belongs to the first one that matches.
var pageTables = []struct{ name, pattern string }{
	{"version", `^ktxn\.build\.`},
	{"pools", `^ktxn\.pool\.`},
	{"publishers", `^ktxn\.publisher\.`},
	{"loops", `^ktxn\.loop\.`},
	{"tables", `^ktxn\.table\.`},
	{"views", `^ktxn\.view\.`},
	{"relays", `^ktxn\.relay\.`},
	{"sinks", `^ktxn\.(sink\.|discarded_records)`},
	{"share consumers", `^ktxn\.lost_locks`},
	{"loops and sinks", ` group\b`},
	{"transactions", ``},
}

// pageTableOf matches the patterns against the metric's name followed by its labels.
func pageTableOf(d metrics.Desc) (name string) {
	signature := d.Name + " " + strings.Join(d.Labels, " ")
	for _, table := range pageTables {
		if regexp.MustCompile(table.pattern).MatchString(signature) {
			return table.name
		}
	}
	return ""
}

// prometheusName returns the name that ktxnprom exports. That plugin's tests compare its own names with the page.
func prometheusName(d metrics.Desc) string {
	name := strings.ReplaceAll(d.Name, ".", "_") + map[string]string{"s": "_seconds", "By": "_bytes"}[d.Unit]
	if d.Kind == metrics.Counter {
		name += "_total"
	}
	return name
}

func TestPageListsEveryMetric(t *testing.T) {
	kinds := map[metrics.Kind]string{metrics.Counter: "counter", metrics.Gauge: "gauge", metrics.Histogram: "histogram"}
	for _, table := range pageTables {
		rows := [][]string{{"metric", "type", "labels", "value"}}
		for _, d := range metrics.Descs() {
			if pageTableOf(d) != table.name {
				continue
			}
			var labels []string
			for _, label := range d.Labels {
				labels = append(labels, "`"+label+"`")
			}
			rows = append(rows, []string{"`" + prometheusName(d) + "`", kinds[d.Kind], strings.Join(labels, ", "), d.Help})
		}
		pagetable.Check(t, "../docs/reference/metrics.md", "metrics of "+table.name, rows)
	}
}

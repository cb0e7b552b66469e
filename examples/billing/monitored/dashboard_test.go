package main

import (
	"encoding/json"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

type dashboard struct {
	Templating struct {
		List []struct{ Name, Type, Query string }
	}
	Panels []panel
}

type panel struct {
	ID                       int
	Type, Title, Description string
	Datasource               struct{ UID string }
	FieldConfig              struct {
		Defaults struct {
			Unit       string
			Thresholds struct{ Steps []threshold }
		}
	}
	Targets []struct{ Expr, LegendFormat string }
}

type threshold struct {
	Color string
	Value float64
}

var (
	legendLabel = regexp.MustCompile(`{{(\w+)}}`)
	// notInService matches the metrics of features that the service does not use. A query that only leaves
	// out restoring partitions, with "unless", has data without a table.
	notInService = regexp.MustCompile(`ktxn_(sink|relay|pool|publisher|view)_|\(ktxn_table_`)
)

func readDashboard(t *testing.T) (d dashboard) {
	t.Helper()
	require.NoError(t, json.Unmarshal([]byte(read(t, rulesDir+"/dashboard.json")), &d))
	require.NotEmpty(t, d.Panels)
	return d
}

func TestDashboardNeedsNoEditing(t *testing.T) {
	d := readDashboard(t)
	variables := []string{"__rate_interval", "__all"}
	for _, v := range d.Templating.List {
		variables = append(variables, v.Name)
	}
	for _, used := range regexp.MustCompile(`\$\{?(\w+)`).FindAllStringSubmatch(read(t, rulesDir+"/dashboard.json"), -1) {
		require.Contains(t, variables, used[1])
	}
	ids := make(map[int]bool)
	for _, p := range d.Panels {
		if ids[p.ID] = true; p.Type != "row" {
			require.Equal(t, "${datasource}", p.Datasource.UID, p.Title)
			require.NotEmpty(t, p.Description, p.Title)
			require.NotEmpty(t, p.FieldConfig.Defaults.Unit, p.Title)
			require.NotEmpty(t, p.Targets, p.Title)
		}
	}
	require.Len(t, ids, len(d.Panels))
}

func TestEveryPanelShowsData(t *testing.T) {
	program := lookUp(t, "prometheus")
	cluster, billing := startService(t)
	prometheus := startPrometheus(t, program, billing)
	input, err := kgo.NewClient(cluster.Opts()...)
	require.NoError(t, err)
	t.Cleanup(input.Close)
	var ordering sync.WaitGroup
	t.Cleanup(ordering.Wait)
	ordering.Go(func() {
		for tick := time.Tick(200 * time.Millisecond); t.Context().Err() == nil; <-tick {
			input.Produce(t.Context(), &kgo.Record{Topic: "orders", Value: []byte("{}")}, nil)
		}
	})

	// awaitData requires a number, which NaN is not, in a series that has the label.
	variables := strings.NewReplacer("$job", "billing", "$group", "billing", "$__rate_interval", "1m")
	awaitData := func(query, label string) {
		prometheus.awaitQuery(t, "("+variables.Replace(query)+") >= 0 unless on ("+label+") vector(0)")
	}
	d := readDashboard(t)
	for _, v := range d.Templating.List {
		if v.Type == "query" {
			args := regexp.MustCompile(`^label_values\((.+), (\w+)\)$`).FindStringSubmatch(v.Query)
			require.NotNil(t, args, v.Query)
			awaitData(args[1], args[2])
		}
	}
	for _, p := range d.Panels {
		for _, target := range p.Targets {
			if notInService.MatchString(target.Expr) {
				continue // see TestPanelsOfOtherFeaturesShowData
			}
			labels := legendLabel.FindAllStringSubmatch(target.LegendFormat, -1)
			require.NotEmpty(t, labels, p.Title)
			for _, label := range labels {
				awaitData(target.Expr, label[1])
			}
		}
	}
}

package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/ktxn/ktxn/metrics"
)

var (
	metricName = regexp.MustCompile(`ktxn_\w+`)
	nameSuffix = regexp.MustCompile(`(_seconds|_bytes)?(_total)?$`)
	// allSelected replaces the dashboard's variables as Grafana does by default.
	allSelected = strings.NewReplacer("$job", ".*", "$group", ".*", "$__rate_interval", "5m")
)

type rule struct {
	Alert, Expr string
	Labels      struct{ Severity string }
}

func readRules(t *testing.T) (rules []rule) {
	t.Helper()
	var file struct{ Groups []struct{ Rules []rule } }
	require.NoError(t, yaml.Unmarshal([]byte(read(t, rulesDir+"/alerts.yml")), &file))
	for _, g := range file.Groups {
		rules = append(rules, g.Rules...)
	}
	require.NotEmpty(t, rules)
	return rules
}

// health returns the panels of the first row.
func (d dashboard) health() []panel {
	below := d.Panels[1:]
	return below[:slices.IndexFunc(below, func(p panel) bool { return p.Type == "row" })]
}

// panelsOf returns the panels whose description names an alert.
func panelsOf(alert string, panels []panel) []panel {
	return slices.DeleteFunc(slices.Clone(panels), func(p panel) bool { return !strings.Contains(p.Description, "Alert: "+alert+".") })
}

// queryOf returns a query that has a result if one of the panels shows that something has happened.
func queryOf(panels []panel) string {
	var queries []string
	for _, p := range panels {
		condition := "> 0"
		if steps := p.FieldConfig.Defaults.Thresholds.Steps; len(steps) > 1 {
			condition = fmt.Sprint(">= ", steps[1].Value)
		}
		for _, target := range p.Targets {
			queries = append(queries, "("+allSelected.Replace(target.Expr)+") "+condition)
		}
	}
	return "(" + strings.Join(queries, " or ") + ")"
}

func TestEveryAlertHasAPanel(t *testing.T) {
	d, named := readDashboard(t), 0
	require.Equal(t, "Health", d.Panels[0].Title)
	for _, r := range readRules(t) {
		panels := panelsOf(r.Alert, d.Panels)
		require.NotEmpty(t, panels, `no panel's description has "Alert: %s."`, r.Alert)
		named += len(panels)
		for _, p := range panels {
			shown := metricName.FindAllString(queryOf([]panel{p}), -1)
			require.True(t, slices.ContainsFunc(metricName.FindAllString(r.Expr, -1), func(name string) bool { return slices.Contains(shown, name) }),
				"panel %q shows no metric of %s", p.Title, r.Alert)
		}
		if r.Labels.Severity == "critical" {
			require.True(t, slices.ContainsFunc(panelsOf(r.Alert, d.health()), func(p panel) bool {
				return slices.Contains(p.FieldConfig.Defaults.Thresholds.Steps, threshold{"red", 1})
			}), "%s turns no panel of the Health row red", r.Alert)
		}
	}
	require.Equal(t, named, strings.Count(read(t, rulesDir+"/dashboard.json"), "Alert: "), "a panel names an alert that does not exist")
}

// scenario is one test in promtool's format.
//
//nolint:tagliatelle // promtool's names
type scenario struct {
	Name     string   `json:"name"             yaml:"name"`
	Interval string   `json:"interval"         yaml:"interval"`
	Series   []series `json:"input_series"     yaml:"input_series"`
	Checks   []check  `json:"promql_expr_test" yaml:"promql_expr_test"`
}

type series struct {
	Series string `json:"series" yaml:"series"`
	Values string `json:"values" yaml:"values"`
}

// check passes if its query has no result.
//
//nolint:tagliatelle // promtool's names
type check struct {
	Expr string `json:"expr"      yaml:"expr"`
	At   string `json:"eval_time" yaml:"eval_time"`
}

func runScenarios(t *testing.T, scenarios []scenario) {
	t.Helper()
	rules, err := filepath.Abs(rulesDir + "/alerts.yml")
	require.NoError(t, err)
	text, err := json.Marshal(map[string]any{"rule_files": []string{rules}, "evaluation_interval": "1m", "tests": scenarios})
	require.NoError(t, err)
	path := filepath.Join(t.TempDir(), "test.yml")
	require.NoError(t, os.WriteFile(path, text, 0o600))
	out, err := exec.CommandContext(t.Context(), lookUp(t, "promtool"), "test", "rules", path).CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// The scenarios are those of the alerts' own tests, in which each alert fires.
func TestPanelsAgreeWithTheirAlerts(t *testing.T) {
	d := readDashboard(t)
	var mistakes []string
	for _, r := range readRules(t) {
		panels := panelsOf(r.Alert, d.Panels)
		if inHealth := panelsOf(r.Alert, d.health()); len(inHealth) > 0 {
			panels = inHealth
			mistakes = append(mistakes, queryOf(panels)+" unless on () ALERTS") // not green, although no alert is even pending
		}
		mistakes = append(mistakes, fmt.Sprintf(`ALERTS{alertname=%q, alertstate="firing"} unless on () %s`, r.Alert, queryOf(panels)))
	}
	var file struct{ Tests []scenario }
	require.NoError(t, yaml.Unmarshal([]byte(read(t, rulesDir+"/alerts_test.yml")), &file))
	require.NotEmpty(t, file.Tests)
	for i, s := range file.Tests {
		file.Tests[i].Checks = nil
		for _, c := range s.Checks {
			for _, mistake := range mistakes {
				file.Tests[i].Checks = append(file.Tests[i].Checks, check{mistake, c.At})
			}
		}
	}
	runScenarios(t, file.Tests)
}

// seriesOf returns input for a metric, with a value for each label that ktxn gives it. Gauges are 1, and the others grow.
func seriesOf(t *testing.T, name string) (all []series) {
	t.Helper()
	base, isBucket := strings.CutSuffix(name, "_bucket")
	base = nameSuffix.ReplaceAllString(base, "")
	descs := metrics.Descs()
	i := slices.IndexFunc(descs, func(d metrics.Desc) bool { return strings.ReplaceAll(d.Name, ".", "_") == base })
	require.GreaterOrEqual(t, i, 0, name)
	labels := strings.Join(append(descs[i].Labels, "job"), `="a", `) + `="a"`
	variants := []string{labels}
	switch {
	case isBucket:
		variants = []string{labels + `, le="1"`, labels + `, le="+Inf"`}
	case slices.Contains(descs[i].Labels, "result"):
		variants = []string{strings.Replace(labels, `result="a"`, `result="committed"`, 1), strings.Replace(labels, `result="a"`, `result="unknown"`, 1)}
	}
	values := "1+1x10"
	if descs[i].Kind == metrics.Gauge {
		values = "1x10"
	}
	for _, v := range variants {
		all = append(all, series{name + "{" + v + "}", values})
	}
	return all
}

func TestPanelsOfOtherFeaturesShowData(t *testing.T) {
	var scenarios []scenario
	for _, p := range readDashboard(t).Panels {
		for _, target := range p.Targets {
			if !notInService.MatchString(target.Expr) {
				continue
			}
			s := scenario{Name: p.Title, Interval: "1m"}
			for _, name := range slices.Compact(slices.Sorted(slices.Values(metricName.FindAllString(target.Expr, -1)))) {
				s.Series = append(s.Series, seriesOf(t, name)...)
			}
			for _, label := range legendLabel.FindAllStringSubmatch(target.LegendFormat, -1) {
				s.Checks = append(s.Checks, check{fmt.Sprintf("absent((%s) >= 0 unless on (%s) vector(0))", allSelected.Replace(target.Expr), label[1]), "10m"})
			}
			require.NotEmpty(t, s.Checks, p.Title)
			scenarios = append(scenarios, s)
		}
	}
	require.NotEmpty(t, scenarios)
	runScenarios(t, scenarios)
}

package once

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestUpgradeFailsUnlessEachRunningVersionCommitsInEachStage(t *testing.T) {
	check := func(stages ...Stage) error {
		r := loopReport(Share, func(map[string][]int) {})
		r.Config.UpgradeFrom, r.Stages = "released", stages
		return r.check()
	}
	released, both, current := Stage{Released: 1}, Stage{Released: 1, Current: 1}, Stage{Current: 1}
	require.NoError(t, check(released, both, both, current))
	require.ErrorContains(t, check(Stage{}, both, both, current), "released workers committed nothing after 0 of 3")
	require.ErrorContains(t, check(released, released, both, current), "current workers committed nothing after 1 of 3")
	require.ErrorContains(t, check(released, both, current, current), "released workers committed nothing after 2 of 3")
	require.ErrorContains(t, check(released, both, both, Stage{}), "current workers committed nothing after 3 of 3")
	require.ErrorContains(t, check(released, both, both), "no replacement 3 of 3")
}

func TestUpgradeReplacesEachProcessOnce(t *testing.T) {
	slots := func(cfg Config) (replaced []int) {
		cfg.UpgradeFrom = "released"
		for _, step := range cfg.replacements() {
			replaced = append(replaced, step.slot)
		}
		return replaced
	}
	require.ElementsMatch(t, []int{0, 1, 2}, slots(Config{Loop: Share}))
	require.ElementsMatch(t, []int{0, 1, 2, 3, committerSlot}, slots(Config{HandOff: true}))
}

func TestUpgradeRequiresLoopsOrHandOffsWithWorkerFaults(t *testing.T) {
	validate := func(cfg Config) error {
		cfg.UpgradeFrom, cfg.Duration, cfg.Records = "released", time.Minute, 1
		return cfg.Validate()
	}
	require.NoError(t, validate(Config{HandOff: true}))
	require.NoError(t, validate(Config{Loop: Cooperative, Table: true}))
	require.ErrorContains(t, validate(Config{}), "rolling upgrade")
	require.ErrorContains(t, validate(Config{Loop: Share, NodeKills: 1, KillNodeEvery: time.Second}), "rolling upgrade")
}

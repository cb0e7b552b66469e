package doctest_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestContributingListsTheGroupsOfTheNightlyRun(t *testing.T) {
	script, err := os.ReadFile(filepath.Join(root, ".ci", "nightly"))
	require.NoError(t, err)
	groups := regexp.MustCompile(`\ngroups=\(([^)]+)\)`).FindSubmatch(script)
	require.NotNil(t, groups)

	_, section, _ := strings.Cut(pages(t)["CONTRIBUTING.md"], "\n### The nightly run\n")
	section, _, _ = strings.Cut(section, "\n#")
	_, rows, _ := strings.Cut(section, "---|\n")
	var listed []string
	for _, row := range regexp.MustCompile(`(?m)^\| (\S+) \|`).FindAllStringSubmatch(rows, -1) {
		listed = append(listed, row[1])
	}
	require.Equal(t, strings.Fields(string(groups[1])), listed)
}

package doctest_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// releaseHeading matches a release in the list of Upgrading, and captures the shortest form of its commit.
var releaseHeading = regexp.MustCompile(`(?m)^- \[([0-9a-f]{7})[0-9a-f]*\]`)

func TestOnlyUpgradingAndTheChangelogNameReleasedCommits(t *testing.T) {
	all := pages(t)
	releases := releaseHeading.FindAllStringSubmatch(all["docs/upgrading.md"], -1)
	require.GreaterOrEqual(t, len(releases), 8, "the search finds the releases")
	for _, release := range releases {
		var namedBy []string
		for name, page := range all {
			if strings.Contains(page, release[1]) && !strings.HasPrefix(name, "docs/releases/") {
				namedBy = append(namedBy, name)
			}
		}
		assert.Subset(t, []string{"CHANGELOG.md", "docs/upgrading.md"}, namedBy,
			"other pages describe today's code, and must not name %s", release[1])
	}
}

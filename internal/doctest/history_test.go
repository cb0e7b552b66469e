package doctest_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

var hexWord = regexp.MustCompile(`(?:^|[^\w-])([0-9a-f]{7,12}|[0-9a-f]{40})\b`)

// commitsIn returns the words of a page that look like a commit's hash.
func commitsIn(page string) (commits []string) {
	for _, match := range hexWord.FindAllStringSubmatch(page, -1) {
		hasDigit := strings.ContainsAny(match[1], "0123456789")
		hasLetter := strings.ContainsAny(match[1], "abcdef")
		if hasDigit && hasLetter {
			commits = append(commits, match[1])
		}
	}
	return commits
}

func TestOnlyUpgradingAndTheChangelogNameCommits(t *testing.T) {
	for name, page := range pages(t) {
		switch name {
		case "docs/upgrading.md", "CHANGELOG.md":
			assert.Contains(t, commitsIn(page), "57f2f29", "the search finds the first release in %s", name)
		default:
			assert.Empty(t, commitsIn(page), "%s must describe today's code: move notes on earlier releases to docs/upgrading.md", name)
		}
	}
}

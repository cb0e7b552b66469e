package doctest_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// hexWord skips the fields of a URL or of a stored format, which follow punctuation.
var hexWord = regexp.MustCompile("(?m)(?:^|[ (\\[`])([0-9a-f]{7,12})\\b")

// citedCommits returns the words of text that look like abbreviated commit hashes.
func citedCommits(text string) (hashes []string) {
	for _, m := range hexWord.FindAllStringSubmatch(text, -1) {
		if strings.ContainsAny(m[1], "0123456789") && strings.ContainsAny(m[1], "abcdef") {
			hashes = append(hashes, m[1])
		}
	}
	return hashes
}

func TestOnlyUpgradingAndTheChangelogCiteCommits(t *testing.T) {
	require.Equal(t, []string{"0a1b2c3"}, citedCommits("Since 0a1b2c3, 1000000 records have the tag 1:orders:cbf43926."))
	for name, page := range pages(t) {
		if name != "CHANGELOG.md" && name != "docs/upgrading.md" {
			assert.Empty(t, citedCommits(page), "%s must describe today's code", name)
		}
	}
	for path, source := range goFiles(t) {
		comments := strings.Join(lineComment.FindAllString(source, -1), "\n")
		assert.Empty(t, citedCommits(comments), "the comments of %s must describe today's code", path)
	}
}

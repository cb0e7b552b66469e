package doctest_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The files in testdata/advice list the sentences that tell a user which option, value, command or order of steps
// protects their data. Each entry names the tests that follow its advice, and an empty line ends it:
//
//	in: docs/txnloop.md
//	says: Do not reset the group's offset to skip a record.
//	test: TestOne TestTwo
//
// If no test can follow the advice, the entry has "untested:" and the reason instead of "test:".
// A line that begins with # is a comment.
type advice struct {
	file     string
	quote    string
	tests    []string
	untested string
}

func readAdvice(t *testing.T, path string) (list []advice) {
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	for entry := range strings.SplitSeq(string(text), "\n\n") {
		if a := parseAdvice(t, entry); a.file != "" || a.quote != "" {
			list = append(list, a)
		}
	}
	return list
}

func parseAdvice(t *testing.T, entry string) (a advice) {
	for line := range strings.Lines(entry) {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		field, value, _ := strings.Cut(line, ": ")
		switch field {
		case "in":
			a.file = value
		case "says":
			a.quote = value
		case "test":
			a.tests = strings.Fields(value)
		case "untested":
			a.untested = value
		default:
			t.Errorf("unknown field in %q", line)
		}
	}
	return a
}

var commentStart = regexp.MustCompile(`(?m)^\s*//`)

// unwrapped joins the lines of a page or a comment, so that a quotation may span several.
func unwrapped(text string) string {
	return strings.Join(strings.Fields(commentStart.ReplaceAllString(text, "")), " ")
}

// Whoever rewords advice gets a failure here, and can check that the named tests still follow the new words.
func TestListedAdviceIsCurrentAndHasTests(t *testing.T) {
	source, _ := goSource(t)
	exists := make(map[string]bool)
	for _, name := range regexp.MustCompile(`\nfunc ((?:Test|Example)\w*)\(`).FindAllStringSubmatch(source, -1) {
		exists[name[1]] = true
	}
	paths, err := filepath.Glob("testdata/advice/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, paths)
	for _, path := range paths {
		list := readAdvice(t, path)
		assert.NotEmpty(t, list, path)
		for _, a := range list {
			text, err := os.ReadFile(filepath.Join(root, a.file))
			require.NoError(t, err, path)
			isQuoted := a.quote != "" && strings.Contains(unwrapped(string(text)), unwrapped(a.quote))
			assert.True(t, isQuoted, "%s: %s does not say %q", path, a.file, a.quote)
			assert.NotEqual(t, len(a.tests) == 0, a.untested == "", "%s: %q needs either tests or a reason", path, a.quote)
			for _, name := range a.tests {
				assert.True(t, exists[name], "%s: %q names %s, which does not exist", path, a.quote, name)
			}
		}
	}
}

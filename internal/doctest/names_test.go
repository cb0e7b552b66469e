package doctest_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"unicode"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	codeSpan = regexp.MustCompile("`([A-Za-z][\\w.]*)`")
	testName = regexp.MustCompile(`\b(?:Test|Fuzz)[A-Z]\w*`)
	filePath = regexp.MustCompile(`\b[A-Za-z][\w.-]*(?:/[\w.{},-]*[\w}])*`)
	inModule = regexp.MustCompile(`-C (\S+) \./`) // as in "go run -C dir ./pkg", which names dir/pkg
)

func isSeparator(r rune) bool { return r != '_' && !unicode.IsLetter(r) && !unicode.IsDigit(r) }

// goFiles returns the text of each Go file of the repository, by its path.
func goFiles(t *testing.T) map[string]string {
	t.Helper()
	files := make(map[string]string)
	require.NoError(t, filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || filepath.Ext(path) != ".go" {
			return err
		}
		text, err := os.ReadFile(path)
		files[path] = string(text)
		return err
	}))
	return files
}

// goSource returns the text of all Go files of the repository, and their names.
func goSource(t *testing.T) (text string, names map[string]bool) {
	t.Helper()
	var all strings.Builder
	names = make(map[string]bool)
	for path, source := range goFiles(t) {
		names[filepath.Base(path)] = true
		all.WriteString(source)
	}
	return all.String(), names
}

// alternatives returns the paths that one with {a,b} stands for.
func alternatives(path string) []string {
	before, rest, braces := strings.Cut(path, "{")
	inside, after, closed := strings.Cut(rest, "}")
	if !braces || !closed {
		return []string{path}
	}
	var all []string
	for name := range strings.SplitSeq(inside, ",") {
		all = append(all, before+name+after)
	}
	return all
}

func TestEachStoredFormatHasItsTests(t *testing.T) {
	_, section, _ := strings.Cut(pages(t)["docs/internals/formats.md"], "\n## Tests\n")
	tests := testName.FindAllString(section, -1)
	require.NotEmpty(t, tests)
	source, _ := goSource(t)
	for _, test := range tests {
		exists := strings.Contains(source, "\nfunc "+test+"(")
		assert.True(t, exists, "docs/internals/formats.md names %s, which does not exist", test)
	}
}

// TestNamesExist finds names of files, functions and settings on the pages for
// contributors that the code no longer has.
func TestNamesExist(t *testing.T) {
	source, files := goSource(t)
	words := make(map[string]bool)
	for _, w := range strings.FieldsFunc(source, isSeparator) {
		words[w] = true
	}
	for name, page := range pages(t) {
		if name != "CONTRIBUTING.md" && name != "docs/design.md" && name != "e2e/README.md" {
			continue
		}
		for _, test := range testName.FindAllString(page, -1) {
			assert.True(t, words[test] && strings.Contains(source, "func "+test+"("), "%s names %s, which does not exist", name, test)
		}
		for _, m := range codeSpan.FindAllStringSubmatch(page, -1) {
			last := m[1][strings.LastIndex(m[1], ".")+1:]
			assert.True(t, words[last], "%s names %s, which is in no Go file", name, m[1])
		}
		text := inModule.ReplaceAllString(link.ReplaceAllString(page, ""), "$1/")
		for _, path := range filePath.FindAllString(text, -1) {
			top, _, isPath := strings.Cut(path, "/")
			switch _, err := os.Stat(root + "/" + top); {
			case isPath && err == nil:
				for _, p := range alternatives(path) {
					_, err := os.Stat(root + "/" + p)
					assert.NoError(t, err, name)
				}
			case !isPath && filepath.Ext(path) == ".go":
				assert.True(t, files[path], "%s names %s, which does not exist", name, path)
			}
		}
	}
}

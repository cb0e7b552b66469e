// Package pagetable keeps a Markdown table that is generated from code up to date in a page of the manual.
// The page encloses the table in two comments:
//
//	<!-- table: NAME -->
//
//	| ... |
//
//	<!-- the generated part ends here -->
//
// Importing the package defines the flag -update.
package pagetable

import (
	"flag"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "write the generated tables instead of comparing them")

// Check fails the test unless the page has exactly these rows in the named table. The first row is the header.
// With -update, Check writes the rows instead, so tests of the same page must not run in parallel.
func Check(tb testing.TB, path, name string, rows [][]string) {
	tb.Helper()
	const end = "\n<!-- the generated part ends here -->\n"
	begin := "<!-- table: " + name + " -->\n\n"
	page, err := os.ReadFile(path)
	require.NoError(tb, err)
	before, rest, hasBegin := strings.Cut(string(page), begin)
	require.True(tb, hasBegin, "%s lacks %q", path, begin)
	have, after, hasEnd := strings.Cut(rest, end)
	require.True(tb, hasEnd, "%s lacks %q", path, end)
	require.NotContains(tb, have, "<!--", "the table %q in %s lacks its end", name, path)
	if *update {
		require.NoError(tb, os.WriteFile(path, []byte(before+begin+render(rows)+end+after), 0o600))
		return
	}
	require.Equal(tb, render(rows), have, "%s is out of date: run go test -run %s -update in this package", path, tb.Name())
}

func render(rows [][]string) string {
	var b strings.Builder
	for i, row := range rows {
		for _, cell := range row {
			b.WriteString("| ")
			if cell != "" {
				b.WriteString(strings.ReplaceAll(cell, "|", `\|`) + " ")
			}
		}
		b.WriteString("|\n")
		if i == 0 {
			b.WriteString(strings.Repeat("|---", len(row)) + "|\n")
		}
	}
	return b.String()
}

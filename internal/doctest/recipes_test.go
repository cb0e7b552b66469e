package doctest_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// programs are the recipes that a user copies as one file.
var programs = []struct {
	page, dir string
	maxLines  int
}{
	{"share-worker.md", "shareworker", 70},
	{"consumer-group.md", "consumergroup", 70},
	{"writer-and-committer.md", "writercommitter", 100},
	{"share-hand-off.md", "sharehandoff", 100},
}

func TestHandWrittenWorkersAreShownWholeAndStayShort(t *testing.T) {
	all := pages(t)
	for _, p := range programs {
		t.Run(p.dir, func(t *testing.T) {
			source, err := os.ReadFile(filepath.Join(root, "examples/recipes", p.dir, "main.go"))
			require.NoError(t, err)
			isShown := strings.Contains(all["docs/recipes/"+p.page], "```go\n"+string(source)+"```\n")
			assert.True(t, isShown, "docs/recipes/%s does not have main.go whole, in one block", p.page)
			lines := workerLines(t, string(source))
			t.Log(lines, "lines")
			assert.LessOrEqual(t, lines, p.maxLines)
		})
	}
}

func TestOnlyTheWorkersOwnLinesAreCounted(t *testing.T) {
	assert.Equal(t, 4, workerLines(t, `// Command c has a comment.
package main

import "os"

// run counts, with its comment.
func run() {

	os.Exit(0)
}

// store does not count.
type store string

const schema = ""

func (store) save() {
}

func main() {
}
`))
}

// workerLines counts the lines of a program that are not blank. It leaves out the package clause, the imports, main
// and the store, each with its doc comment.
func workerLines(t *testing.T, source string) (n int) {
	file, err := parser.ParseFile(token.NewFileSet(), "", source, parser.ParseComments|parser.SkipObjectResolution)
	require.NoError(t, err)
	text := []byte(source)
	leaveOut := func(from, to token.Pos) { clear(text[from-file.FileStart : to-file.FileStart]) }
	leaveOut(file.FileStart, file.Name.End())
	for _, decl := range file.Decls {
		names := declaredNames(decl)
		isImport := len(names) == 0
		isLeftOut := len(names) == 1 && slices.Contains([]string{"main", "store", "schema"}, names[0])
		if isImport || isLeftOut {
			leaveOut(startWithComment(decl), decl.End())
		}
	}
	for line := range strings.Lines(string(text)) {
		if strings.Trim(line, "\x00 \t\n") != "" {
			n++
		}
	}
	return n
}

func startWithComment(decl ast.Decl) token.Pos {
	var doc *ast.CommentGroup
	switch d := decl.(type) {
	case *ast.FuncDecl:
		doc = d.Doc
	case *ast.GenDecl:
		doc = d.Doc
	}
	if doc != nil {
		return doc.Pos()
	}
	return decl.Pos()
}

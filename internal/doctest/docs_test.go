package doctest_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// root is the repository's directory.
const root = "../.."

// library lists the packages that users import.
var library = []string{"txnloop", "txnsession", "producer", "publisher", "netclient", "heartbeat", "shareconsumer", "sharesink", "outbox", "inbox", "state"}

// pages returns the Markdown files of the repository by their path from its
// root.
func pages(t *testing.T) map[string]string {
	t.Helper()
	all := make(map[string]string)
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && (d.Name() == ".git" || d.Name() == "testdata") {
			return filepath.SkipDir
		}
		if filepath.Ext(path) == ".md" {
			text, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			all[strings.TrimPrefix(filepath.ToSlash(path), root+"/")] = string(text)
		}
		return nil
	})
	require.NoError(t, err)
	require.Contains(t, all, "README.md")
	return all
}

// exportedErrors maps the name of each error and predicate of a package to whether it has a doc comment.
func exportedErrors(t *testing.T, pkg string) map[string]bool {
	t.Helper()
	names := make(map[string]bool)
	files, err := filepath.Glob(root + "/" + pkg + "/*.go")
	require.NoError(t, err)
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.ParseComments|parser.SkipObjectResolution)
		require.NoError(t, err)
		for _, decl := range f.Decls {
			errorNames(decl, names)
		}
	}
	return names
}

func errorNames(decl ast.Decl, names map[string]bool) {
	switch d := decl.(type) {
	case *ast.FuncDecl:
		predicate := d.Recv == nil && (strings.HasPrefix(d.Name.Name, "Is") || d.Name.Name == "NeverSent")
		if predicate && d.Name.IsExported() {
			names[d.Name.Name] = d.Doc != nil
		}
	case *ast.GenDecl:
		for _, spec := range d.Specs {
			switch s := spec.(type) {
			case *ast.ValueSpec:
				for _, n := range s.Names {
					if strings.HasPrefix(n.Name, "Err") {
						names[n.Name] = strings.Contains(d.Doc.Text()+s.Doc.Text(), n.Name)
					}
				}
			case *ast.TypeSpec:
				if s.Name.IsExported() && strings.HasSuffix(s.Name.Name, "Error") {
					names[s.Name.Name] = strings.Contains(d.Doc.Text()+s.Doc.Text(), s.Name.Name)
				}
			}
		}
	}
}

func TestEveryErrorIsDocumented(t *testing.T) {
	page := pages(t)["docs/errors.md"]
	found := 0
	for _, pkg := range library {
		documented := exportedErrors(t, pkg)
		for _, name := range slices.Sorted(maps.Keys(documented)) {
			found++
			require.True(t, documented[name], "%s.%s has no doc comment", pkg, name)
			if strings.HasPrefix(name, "Is") || name == "NeverSent" {
				require.Contains(t, page, "`"+name+"`", "the predicate %s.%s is not on docs/errors.md", pkg, name)
			}
		}
	}
	require.Greater(t, found, 15, "the search finds the errors")
}

func TestDocumentedErrorsExist(t *testing.T) {
	known := make(map[string]bool)
	for _, pkg := range library {
		for name := range exportedErrors(t, pkg) {
			known[name] = true
		}
	}
	for _, name := range []string{"ErrAborting", "ErrMaxBuffered"} { // kgo's
		known[name] = true
	}
	all := pages(t)
	for _, m := range regexp.MustCompile("`(?:txnloop|txnsession|producer|heartbeat|netclient|outbox|inbox|state|kgo)?\\.?((?:Err[A-Z]|Is[A-Z])\\w*|\\w+Error)`").
		FindAllStringSubmatch(all["docs/errors.md"]+all["docs/reference/errors.md"], -1) {
		require.True(t, known[m[1]], "docs/errors.md or its reference lists %s, which no package exports", m[1])
	}
}

var (
	link    = regexp.MustCompile(`\[[^\]]*\]\(([^)\s]+)\)`)
	heading = regexp.MustCompile(`(?m)^#+ (.+)$`)
	notSlug = regexp.MustCompile(`[^\p{L}\p{N} _-]`)
)

// anchors are the fragments by which a page's headings are linked.
func anchors(page string) map[string]bool {
	all := make(map[string]bool)
	for _, m := range heading.FindAllStringSubmatch(page, -1) {
		slug := notSlug.ReplaceAllString(strings.ToLower(m[1]), "")
		all[strings.ReplaceAll(slug, " ", "-")] = true
	}
	return all
}

func TestLinksLeadSomewhere(t *testing.T) {
	all := pages(t)
	for name, page := range all {
		for _, m := range link.FindAllStringSubmatch(goFence.ReplaceAllString(page, ""), -1) {
			if strings.Contains(m[1], "://") {
				continue
			}
			path, fragment, _ := strings.Cut(m[1], "#")
			target := name
			if path != "" {
				target = filepath.ToSlash(filepath.Join(filepath.Dir(name), path))
				_, err := os.Stat(root + "/" + target)
				assert.NoError(t, err, "%s links to %s", name, m[1])
			}
			if fragment != "" {
				assert.True(t, anchors(all[target])[fragment], "%s links to %s, and there is no such heading", name, m[1])
			}
		}
	}
}

var guideRow = regexp.MustCompile(`(?m)^\| \[[^]]+\]\((docs/[^)]+)\) \|`)

// hour returns the guides that the README tells a new user to read.
func hour(readme string) (guides []string) {
	for _, row := range guideRow.FindAllStringSubmatch(readme, -1) {
		guides = append(guides, row[1])
	}
	return guides
}

func TestEveryPageIsInAnIndex(t *testing.T) {
	indexes := map[string]string{
		"docs":           "docs/README.md",
		"docs/recipes":   "docs/recipes.md",
		"docs/reference": "docs/reference/README.md",
		"docs/internals": "docs/internals/README.md",
	}
	all := pages(t)
	for name := range all {
		index, ok := indexes[filepath.Dir(name)]
		if !ok || name == index {
			continue
		}
		isInTheHour := slices.Contains(hour(all["README.md"]), name)
		target := strings.TrimPrefix(name, filepath.Dir(index)+"/")
		if !isInTheHour && !strings.Contains(all[index], "("+target+")") {
			t.Errorf("%s does not link to %s", index, name)
		}
	}
}

package doctest_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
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

var (
	goFence       = regexp.MustCompile("(?s)```go(?:lang)?\\b[^\n]*\n(.*?)```")
	packageClause = regexp.MustCompile(`(?m)^package \w+$`)
)

// TestEverySnippetIsRun requires each Go block under docs/ to be a verbatim copy of code that a test reaches, in
// any package. examples/readme_test.go covers the README.
func TestEverySnippetIsRun(t *testing.T) {
	packages := goPackages(t)
	found := 0
	for name, page := range pages(t) {
		if !strings.HasPrefix(name, "docs/") {
			continue
		}
		for _, block := range goFence.FindAllStringSubmatch(page, -1) {
			found++
			isRun := slices.ContainsFunc(packages, func(p *goPackage) bool { return p.runs(t, "\n"+block[1]) })
			if !isRun {
				t.Errorf("%s has a snippet that no test reaches; copy it to the package of its subject and call it from a test:\n%s", name, block[1])
			}
		}
	}
	require.Greater(t, found, 15, "the search finds the snippets")
}

// goPackage has the files of one directory that have the same package clause.
type goPackage struct {
	sources []string
	tested  string // the result of testedCode, once a snippet has been found in the sources
}

// goPackages returns the packages of all modules.
func goPackages(t *testing.T) []*goPackage {
	byName := make(map[string]*goPackage)
	for path, source := range goFiles(t) {
		name := filepath.Dir(path) + " " + packageClause.FindString(source)
		if byName[name] == nil {
			byName[name] = new(goPackage)
		}
		byName[name].sources = append(byName[name].sources, source)
	}
	return slices.Collect(maps.Values(byName))
}

// runs reports whether a test of the package reaches the snippet.
func (p *goPackage) runs(t *testing.T, snippet string) bool {
	hasSnippet := slices.ContainsFunc(p.sources, func(source string) bool { return strings.Contains("\n"+source, snippet) })
	if !hasSnippet {
		return false
	}
	if p.tested == "" {
		p.tested = testedCode(t, p.sources...)
	}
	return strings.Contains(p.tested, snippet)
}

func TestCodeThatOnlyCompilesIsNotTested(t *testing.T) {
	tested := testedCode(t, `package p
func TestIt() { direct(); shadowed := 1; println(shadowed); _ = discarded }
func direct() { indirect(&used{}) }
func indirect(any) {}
type used struct{}
func (*used) Method() {}
type unused struct{}
func (unused) Method() {}
func shadowed() {}
func discarded() {}
func listed() { listed() }
var _ = []any{listed, unused{}}
`)
	for _, name := range []string{"direct", "indirect", "(*used) Method"} {
		assert.Contains(t, tested, "func "+name)
	}
	for _, name := range []string{"shadowed", "discarded", "listed", "(unused) Method"} {
		assert.NotContains(t, tested, "func "+name)
	}
}

func readGoFiles(t *testing.T, dir string) (sources []string) {
	paths, err := filepath.Glob(filepath.Join(dir, "*.go"))
	require.NoError(t, err)
	for _, path := range paths {
		source, err := os.ReadFile(path)
		require.NoError(t, err)
		sources = append(sources, string(source))
	}
	return sources
}

// testedCode returns a package's source with every declaration that no Test
// function reaches zeroed out. The analysis is static: a reference counts as a
// call, and a method is reached with its type.
func testedCode(t *testing.T, sources ...string) string {
	fset := token.NewFileSet()
	var files []*ast.File
	for _, source := range sources {
		file, err := parser.ParseFile(fset, "", source, parser.SkipObjectResolution)
		require.NoError(t, err)
		files = append(files, file)
	}
	reached := reachedDecls(fset, files)
	var all strings.Builder
	for i, file := range files {
		source := []byte(sources[i])
		for _, decl := range file.Decls {
			if !reached[decl] && len(declaredNames(decl)) > 0 {
				clear(source[decl.Pos()-file.FileStart : decl.End()-file.FileStart])
			}
		}
		all.WriteString("\n" + string(source))
	}
	return all.String()
}

func reachedDecls(fset *token.FileSet, files []*ast.File) map[ast.Decl]bool {
	// Only the package's own names matter, so imports stay unresolved and type errors are ignored.
	info := &types.Info{Uses: make(map[*ast.Ident]types.Object)}
	pkg, _ := (&types.Config{Error: func(error) {}}).Check("", fset, files, info)
	byName := make(map[string][]ast.Decl)
	var queue []ast.Decl
	for _, file := range files {
		for _, decl := range file.Decls {
			for _, name := range declaredNames(decl) {
				byName[name] = append(byName[name], decl)
				if strings.HasPrefix(name, "Test") {
					queue = append(queue, decl)
				}
			}
		}
	}
	reached := make(map[ast.Decl]bool)
	for ; len(queue) > 0; queue = queue[1:] {
		if reached[queue[0]] {
			continue
		}
		reached[queue[0]] = true
		ast.Inspect(queue[0], func(n ast.Node) bool {
			if id, ok := n.(*ast.Ident); ok && info.Uses[id] != nil && info.Uses[id].Parent() == pkg.Scope() {
				queue = append(queue, byName[id.Name]...)
			}
			return !isBlankAssignment(n)
		})
	}
	return reached
}

func isBlankAssignment(n ast.Node) bool {
	assign, ok := n.(*ast.AssignStmt)
	return ok && len(assign.Lhs) == 1 && types.ExprString(assign.Lhs[0]) == "_"
}

// declaredNames returns the names that decl declares, or a method's receiver type.
func declaredNames(decl ast.Decl) (names []string) {
	switch d := decl.(type) {
	case *ast.FuncDecl:
		if d.Recv != nil {
			return []string{strings.TrimPrefix(types.ExprString(d.Recv.List[0].Type), "*")}
		}
		return []string{d.Name.Name}
	case *ast.GenDecl:
		for _, spec := range d.Specs {
			switch s := spec.(type) {
			case *ast.TypeSpec:
				names = append(names, s.Name.Name)
			case *ast.ValueSpec:
				for _, name := range s.Names {
					names = append(names, name.Name)
				}
			}
		}
	}
	return names
}

package doctest_test

import (
	"fmt"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const module = "github.com/ktxn/ktxn"

// subjectImports has the other subjects that each subject under internal/ may import.
var subjectImports = map[string][]string{
	"internal/txn":   {"internal/kafka"},
	"internal/share": {"internal/kafka"},
	"internal/loop":  {"internal/kafka", "internal/txn", "internal/share"},
}

// withoutLoops has the packages that implement the KIPs. They must be readable, and must build, without the
// engine of loops and sinks, although some of its packages have a lower layer.
var withoutLoops = []string{"txnsession", "producer", "shareconsumer", "netclient", "heartbeat"}

// TestImportsFollowTheLayers holds the imports of all modules against the list of packages in docs/design.md.
// Test files may import any package.
func TestImportsFollowTheLayers(t *testing.T) {
	design := readLayers(t, pages(t)["docs/design.md"])
	for _, violation := range design.violations(moduleImports(t)) {
		t.Errorf("%s; see Packages in docs/design.md", violation)
	}
}

func TestViolationsOfTheLayersAreFound(t *testing.T) {
	design := readLayers(t, "## Packages\n```\n"+`
   cmd/  txntest/              programs
2  outbox/  producer/          the API
   internal/txn/               a subject
2      writer/                 a part of it
2  internal/wait/              a helper
   internal/loop/              the engine
1      scheduler/              a part of it
   internal/kafka/             another subject
1      wire/                   a part of it
2      transport/              another part
`+"```")
	for want, added := range map[string]map[string][]string{
		"": {
			"cmd/ktxn/internal/new": {"outbox", "txntest"},
			"outbox":                {"producer", "internal/kafka/wire", "internal/loop/scheduler"},
			"internal/txn/writer":   {"internal/kafka/transport"},
		},
		"internal/kafka/wire in layer 1 imports producer in layer 2":           {"internal/kafka/wire": {"producer"}},
		"outbox imports txntest, which is not part of the library":             {"outbox": {"txntest"}},
		"internal/kafka/transport imports internal/txn/writer across subjects": {"internal/kafka/transport": {"internal/txn/writer"}},
		"producer depends on internal/loop/scheduler":                          {"producer": {"internal/loop/scheduler"}},
		"producer depends on internal/loop/scheduler through internal/wait": {
			"producer":      {"internal/wait"},
			"internal/wait": {"internal/loop/scheduler"},
		},
		"inbox is not listed":               {"inbox": nil},
		"outbox/internal/new is not listed": {"outbox/internal/new": nil},
		"internal/txn/new is not listed":    {"internal/txn/new": nil},
	} {
		imports := map[string][]string{"cmd/ktxn": nil, "txntest": nil}
		for pkg := range design.layerOf {
			imports[pkg] = nil
		}
		maps.Copy(imports, added)
		assert.Equal(t, want, strings.Join(design.violations(imports), "\n"))
	}
	assert.Contains(t, design.violations(nil), "outbox is listed, but does not exist")
	assert.Contains(t, design.violations(nil), "txntest is listed, but does not exist")
}

// layers is the list of packages in docs/design.md. A package is named by its directory, such as internal/wait.
type layers struct {
	layerOf  map[string]int // the library's packages
	subjects []string       // the directories that group internal packages
	outside  []string       // the directories of programs and test helpers, each with all that is below it
}

// packageLine matches a layer if there is one, the indentation of a subject's package, and the directories.
var packageLine = regexp.MustCompile(`(?m)^([\d ])  ( *)((?:\S+/ +)+)`)

func readLayers(t *testing.T, page string) layers {
	t.Helper()
	section := regexp.MustCompile("(?s)## Packages\n.*?```\n(.*?)```").FindStringSubmatch(page)
	require.NotNil(t, section, "the page has no list of packages")

	l := layers{layerOf: make(map[string]int)}
	var lastHeading string
	for _, line := range packageLine.FindAllStringSubmatch(section[1], -1) {
		layer, err := strconv.Atoi(line[1])
		hasLayer := err == nil
		isInSubject := line[2] != ""
		for dir := range strings.FieldsSeq(line[3]) {
			dir = path.Clean(dir)
			switch {
			case !hasLayer:
				lastHeading = dir
				l.outside = append(l.outside, dir)
			case isInSubject:
				l.layerOf[path.Join(lastHeading, dir)] = layer
				l.subjects = append(l.subjects, lastHeading)
			default:
				l.layerOf[dir] = layer
			}
		}
	}
	l.outside = slices.DeleteFunc(l.outside, func(dir string) bool { return slices.Contains(l.subjects, dir) })
	return l
}

// violations describes each way in which the packages, given with their imports, differ from the list.
func (l layers) violations(imports map[string][]string) (found []string) {
	packages := slices.Collect(maps.Keys(imports))
	for _, listed := range slices.AppendSeq(slices.Clone(l.outside), maps.Keys(l.layerOf)) {
		if !slices.ContainsFunc(packages, func(pkg string) bool { return isWithin(pkg, listed) }) {
			found = append(found, listed+" is listed, but does not exist")
		}
	}
	for _, pkg := range packages {
		if _, isLibrary := l.layerOf[pkg]; isLibrary {
			found = append(found, l.forbiddenImports(pkg, imports[pkg])...)
		} else if containing(l.outside, pkg) == "" {
			found = append(found, pkg+" is not listed")
		}
	}
	for _, pkg := range withoutLoops {
		found = append(found, loopDependencies(pkg, imports)...)
	}
	slices.Sort(found)
	return slices.Compact(found)
}

// loopDependencies describes each import of internal/loop by pkg or by a package that it depends on.
func loopDependencies(pkg string, imports map[string][]string) (found []string) {
	reached := []string{pkg}
	for i := 0; i < len(reached); i++ { // reached grows meanwhile
		importer := reached[i]
		for _, imported := range imports[importer] {
			isOfLoop := isWithin(imported, "internal/loop")
			switch {
			case isOfLoop && importer == pkg:
				found = append(found, fmt.Sprintf("%s depends on %s", pkg, imported))
			case isOfLoop:
				found = append(found, fmt.Sprintf("%s depends on %s through %s", pkg, imported, importer))
			case !slices.Contains(reached, imported):
				reached = append(reached, imported)
			}
		}
	}
	return found
}

// forbiddenImports describes the imports that a package of the library must not have.
func (l layers) forbiddenImports(pkg string, imports []string) (found []string) {
	for _, imported := range imports {
		layer, isLibrary := l.layerOf[imported]
		switch {
		case !isLibrary:
			found = append(found, fmt.Sprintf("%s imports %s, which is not part of the library", pkg, imported))
		case layer > l.layerOf[pkg]:
			found = append(found, fmt.Sprintf("%s in layer %d imports %s in layer %d", pkg, l.layerOf[pkg], imported, layer))
		case !l.subjectsAllow(pkg, imported):
			found = append(found, fmt.Sprintf("%s imports %s across subjects", pkg, imported))
		}
	}
	return found
}

func (l layers) subjectsAllow(pkg, imported string) bool {
	from, to := containing(l.subjects, pkg), containing(l.subjects, imported)
	crossesSubjects := from != "" && to != "" && from != to
	return !crossesSubjects || slices.Contains(subjectImports[from], to)
}

// containing returns the first of dirs that has pkg, or "".
func containing(dirs []string, pkg string) string {
	for _, dir := range dirs {
		if isWithin(pkg, dir) {
			return dir
		}
	}
	return ""
}

func isWithin(pkg, dir string) bool { return strings.HasPrefix(pkg+"/", dir+"/") }

// moduleImports returns each package of the repository with those of them that it imports on any platform.
func moduleImports(t *testing.T) map[string][]string {
	t.Helper()
	imports := make(map[string][]string)
	require.NoError(t, fs.WalkDir(os.DirFS(root), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		isHidden := name != "." && strings.HasPrefix(d.Name(), ".")
		if d.IsDir() && (isHidden || d.Name() == "testdata") {
			return fs.SkipDir
		}
		if path.Ext(name) == ".go" && !strings.HasSuffix(name, "_test.go") {
			pkg := path.Dir(name)
			imports[pkg] = append(imports[pkg], fileImports(t, name)...)
		}
		return nil
	}))
	return imports
}

func fileImports(t *testing.T, name string) (packages []string) {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), path.Join(root, name), nil, parser.ImportsOnly)
	require.NoError(t, err)
	for _, spec := range file.Imports {
		imported, err := strconv.Unquote(spec.Path.Value)
		require.NoError(t, err)
		if isWithin(imported, module) {
			packages = append(packages, path.Join(".", strings.TrimPrefix(imported, module)))
		}
	}
	return packages
}

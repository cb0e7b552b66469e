package kgocompat_test

import (
	"encoding/json"
	"go/ast"
	"go/format"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
	"github.com/ktxn/ktxn/internal/testkit"
)

// The copy of franz-go always has another field in its option types. KGO_CHANGE selects one further change at run
// time (see testdata/change.go), so that a single build serves all cases.
func TestConstructorsWithAChangedFranzGo(t *testing.T) {
	testkit.Recompiles(t)
	franz := changedFranzGo(t)
	program := buildWith(t, franz)

	clients := []string{"netclient.New", "netclient.FromClient"}
	writers := []string{"producer", "publisher", "relay", "exactly-once sink", "loop", "loop with options"}
	for change, want := range map[string][]string{
		"only the field":          nil,
		"names":                   {"loop with options", "loop with a forbidden option", "view with a forbidden option"},
		"offset JSON":             {"loop with options"},
		"TLS outside the dialer":  {"netclient.New"}, // the other client has a dialer of its own
		"no OnNewClient":          clients,
		"hide SASL":               clients,
		"retype SASL":             clients,
		"retype Dialer":           clients,
		"retype DialTLS":          clients,
		"retype SeedBrokers":      clients,
		"retype DialTLSConfig":    nil, // the library copies TLS with the dialer
		"retype OnPartitionsLost": {"loop", "loop with options"},
		"retype FetchMaxBytes":    {"loop", "loop with options"},
		"retype ProducerLinger":   writers,
		"retype AutoCommitMarks":  nil,
	} {
		t.Run(change, func(t *testing.T) { require.ElementsMatch(t, want, rejectedSteps(t, program, change)) })
	}

	settings := regexp.MustCompile(`case namefn\((\w+)\)`).FindAllStringSubmatch(readFile(t, franz+"/pkg/kgo/client.go"), -1)
	require.NotEmpty(t, settings)
	for _, setting := range settings {
		t.Run("each setting/"+setting[1], func(t *testing.T) {
			t.Parallel()
			t.Logf("rejected: %q", rejectedSteps(t, program, "retype "+setting[1]))
		})
	}
}

// rejectedSteps runs the program, and returns the steps whose constructor has failed with an error that names the
// tested version. Any other failure, or a wrong result, fails the test.
func rejectedSteps(t *testing.T, program, change string) []string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program)
	cmd.Env = append(os.Environ(), "KGO_CHANGE="+change)
	var errorOf map[string]string
	require.NoError(t, json.Unmarshal(output(t, cmd), &errorOf))
	steps := make([]string, 0, len(errorOf))
	for step, text := range errorOf {
		require.Contains(t, text, "github.com/twmb/franz-go "+kgocompat.TestedVersion, step)
		steps = append(steps, step)
	}
	return steps
}

// changedFranzGo returns the directory of a copy of franz-go that calls the functions in testdata/change.go.
func changedFranzGo(t *testing.T) string {
	t.Helper()
	original := output(t, exec.CommandContext(t.Context(), "go", "list", "-m", "-f", "{{.Dir}}", "github.com/twmb/franz-go"))
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS(strings.TrimSpace(string(original)))))
	pkg := dir + "/pkg/kgo/"
	for _, file := range []string{"config.go", "txn.go"} {
		rewriteOptions(t, pkg+file)
	}
	for _, edit := range []struct{ file, from, to string }{
		{"config.go", "struct{ fn func(*cfg) }", "struct{ extra int; fn func(*cfg) }"},
		{"client.go", "func (cl *Client) OptValues(", "func (cl *Client) originalOptValues("},
		{"client.go", "h.(HookNewClient); ok", `h.(HookNewClient); ok && selectedChange != "no OnNewClient"`},
		{"consumer.go", "func (o Offset) MarshalJSON(", "func (o Offset) originalJSON("},
	} {
		source := readFile(t, pkg+edit.file)
		changed := strings.ReplaceAll(source, edit.from, edit.to)
		if changed == source {
			t.Fatalf("%s no longer has %q", edit.file, edit.from)
		}
		writeFile(t, pkg+edit.file, changed)
	}
	writeFile(t, pkg+"change.go", readFile(t, "testdata/change.go"))
	return dir
}

// rewriteOptions turns each clientOpt{fn} in a file into clientOpt{1, changeName(fn)}, and likewise for the other types.
func rewriteOptions(t *testing.T, path string) {
	t.Helper()
	positions := token.NewFileSet()
	file, err := parser.ParseFile(positions, path, nil, parser.SkipObjectResolution)
	require.NoError(t, err)
	for node := range ast.Preorder(file) {
		literal, ok := node.(*ast.CompositeLit)
		if !ok {
			continue
		}
		if name, ok := literal.Type.(*ast.Ident); ok && strings.HasSuffix(name.Name, "Opt") {
			literal.Elts = []ast.Expr{ast.NewIdent("1"), &ast.CallExpr{Fun: ast.NewIdent("changeName"), Args: literal.Elts}}
		}
	}
	var source strings.Builder
	require.NoError(t, format.Node(&source, positions, file))
	writeFile(t, path, source.String())
}

// buildWith builds testdata/constructors with the franz-go in a directory, and returns the program's path.
func buildWith(t *testing.T, franz string) string {
	t.Helper()
	dir := t.TempDir()
	writeFile(t, dir+"/go.mod", readFile(t, "../../../go.mod")+"\nreplace github.com/twmb/franz-go => "+franz+"\n")
	writeFile(t, dir+"/go.sum", readFile(t, "../../../go.sum"))
	program := filepath.Join(dir, "constructors")
	build := exec.CommandContext(t.Context(), "go", "build", "-modfile", dir+"/go.mod", "-o", program, "./testdata/constructors")
	build.Env = append(build.Environ(), "GOWORK=off") // a workspace rejects -modfile
	output(t, build)
	return program
}

func output(t *testing.T, cmd *exec.Cmd) []byte {
	t.Helper()
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, stderr.String())
	return out
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(content)
}

func writeFile(t *testing.T, path, content string) {
	t.Helper()
	require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
}

package examples_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// copied has, for each example, the files that show how it is done.
var copied = map[string][]string{
	"committer/commit": {"committer/commit.go"},
	"committer/writer": {"committer/writer.go"},
	"readprocesswrite": {"readprocesswrite/wordcount.go"},
	"sharesink":        {"sharesink/mirror.go"},
	"sourcetask":       {"sourcetask/task.go"},
	"streamstask":      {"streamstask/task.go"},
	"twophase":         {"twophase/bank.go", "twophase/journal.go"},
}

// Users copy these files into their own modules, where nothing below internal can
// be imported.
func TestExamplesCompileInAnotherModule(t *testing.T) {
	checkout, err := filepath.Abs("..")
	require.NoError(t, err)
	dir := t.TempDir()
	write := func(name, text string) {
		t.Helper()
		name = filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o700))
		require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	}
	read := func(name string) string {
		t.Helper()
		text, err := os.ReadFile(name)
		require.NoError(t, err)
		return string(text)
	}
	// The same versions as here, so that the module cache has them.
	_, required, _ := strings.Cut(read("../go.mod"), "\ngo ")
	write("go.mod", "module example.com/copy\n\ngo "+required+
		"\nrequire github.com/ktxn/ktxn v0.0.0\nreplace github.com/ktxn/ktxn => "+checkout+"\n")
	write("go.sum", read("../go.sum"))
	for example, files := range copied {
		for _, file := range files {
			write(filepath.Join(example, filepath.Base(file)), read(file))
		}
		write(filepath.Join(example, "main.go"), "package main\n\nfunc main() {}\n")
	}
	cmd := exec.CommandContext(t.Context(), "go", "build", "./...")
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "GOFLAGS=-mod=mod -trimpath", "GOPROXY=off", "GOWORK=off")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
}

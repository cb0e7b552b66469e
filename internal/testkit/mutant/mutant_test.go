package mutant_test

import (
	"bytes"
	"io/fs"
	"os"
	"path"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/mutant"
)

func TestEveryMutantAppliesToTheLibrary(t *testing.T) {
	require.NotEmpty(t, mutant.All())
	seen := make(map[string]bool)
	for _, m := range mutant.All() {
		assert.False(t, seen[m.Name], "two mutants are named %s", m.Name)
		seen[m.Name] = true
		assert.NotEmpty(t, m.Edits, m.Name)
		_, err := mutant.WriteOverlay(m.Name, t.TempDir())
		assert.NoError(t, err)
	}
}

func TestEveryNameIsWrittenWholeInTheFileOfItsSubject(t *testing.T) {
	for _, m := range mutant.All() {
		require.Regexp(t, `^[a-z]+/[a-z][a-z0-9-]+$`, m.Name)
		file := path.Dir(m.Name) + ".go"
		source, err := os.ReadFile(file)
		require.NoError(t, err)
		isWhole := bytes.Contains(source, []byte(strconv.Quote(m.Name)))
		assert.True(t, isWhole, "%s does not contain the name %s", file, m.Name)
	}
}

func TestEveryMutantNamesADirectoryWithTests(t *testing.T) {
	root, err := mutant.Root()
	require.NoError(t, err)
	for _, m := range mutant.All() {
		tests, err := fs.Glob(os.DirFS(root), m.Package+"/*_test.go")
		require.NoError(t, err)
		assert.NotEmpty(t, tests, "%s names the package %s", m.Name, m.Package)
	}
}

func TestUnknownMutantIsRejected(t *testing.T) {
	_, err := mutant.WriteOverlay("unknown", t.TempDir())
	require.ErrorContains(t, err, `none is named "unknown"`)
}

package txnsession_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMapOfThePackageListsEachFileOnce(t *testing.T) {
	source, err := os.ReadFile("session.go")
	require.NoError(t, err)
	rows := regexp.MustCompile(`(?m)^//\t(\w+\.go) `).FindAllStringSubmatch(string(source), -1)
	listed := make([]string, len(rows))
	for i, row := range rows {
		listed[i] = row[1]
	}

	files, err := filepath.Glob("*.go")
	require.NoError(t, err)
	files = slices.DeleteFunc(files, func(name string) bool { return name == "doc.go" || strings.HasSuffix(name, "_test.go") })
	require.ElementsMatch(t, files, listed)
}

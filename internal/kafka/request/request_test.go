package request_test

import (
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/kafka/request"
)

func TestEachReadOnlyRequestIsBuiltOnce(t *testing.T) {
	const readOnly = `(ApiVersions|Metadata|FindCoordinator|Fetch|OffsetFetch|OffsetForLeaderEpoch|List\w+|\w*Describe\w*)Request`
	construction := regexp.MustCompile(`kmsg\.New(?:Ptr)?` + readOnly + `\b|kmsg\.` + readOnly + `\{|(?:new\(|var \w+ )kmsg\.` + readOnly + `\b`)
	// These verify the library, so they must not share its mistakes.
	independent := []string{"bench", "e2e", "examples", "internal/testkit", "txntest"}

	module := os.DirFS("../../..")
	builtIn := make(map[string][]string)
	require.NoError(t, fs.WalkDir(module, ".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case slices.Contains(independent, path), d.IsDir() && path != "." && strings.HasPrefix(path, "."):
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go"), strings.HasSuffix(path, "_test.go"):
			return nil
		}
		source, err := fs.ReadFile(module, path)
		for _, match := range construction.FindAllStringSubmatch(string(source), -1) {
			name := strings.Join(match[1:], "") // only one alternative has matched
			builtIn[name] = append(builtIn[name], path)
		}
		return err
	}))

	require.Contains(t, builtIn, "Metadata", "the search finds nothing")
	for name, files := range builtIn {
		assert.Len(t, files, 1, "build %s in internal/kafka/request only", name)
	}
}

func TestMetadataWithoutTopicsDoesNotRequestAll(t *testing.T) {
	require.NotNil(t, request.Metadata().Topics)
	require.NotNil(t, request.MetadataByID().Topics)
	require.Nil(t, request.MetadataOfAll().Topics)
}

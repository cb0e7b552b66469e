// Package snippets runs the code of docs/databases.md and its reference pages on real databases. The
// guide's service is in shop, and store has code that sqlc has generated. .ci/ent runs the tests in testdata/ent.
package snippets

import (
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/txntest"
)

var fence = regexp.MustCompile("(?s)```\\w+\n(.*?)```")

// Block returns the only code block on the pages with SQL that contains text.
func Block(t *testing.T, text string) string {
	t.Helper()
	_, self, _, ok := runtime.Caller(0)
	require.True(t, ok)
	var found []string
	for _, name := range []string{"databases.md", "reference/outbox.md", "reference/inbox.md", "reference/sql.md", "runbooks.md"} {
		page, err := os.ReadFile(filepath.Join(filepath.Dir(self), "../../../docs", name))
		require.NoError(t, err)
		for _, m := range fence.FindAllStringSubmatch(string(page), -1) {
			if strings.Contains(m[1], text) {
				found = append(found, m[1])
			}
		}
	}
	require.Len(t, found, 1, "code blocks with %q", text)
	return found[0]
}

// AwaitValues waits until a topic's committed records have exactly these values, in this order.
func AwaitValues(t *testing.T, cluster *txntest.Cluster, topic string, want ...string) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		records, err := cluster.ReadCommitted(t.Context(), topic)
		require.NoError(c, err)
		var got []string
		for _, r := range records {
			got = append(got, string(r.Value))
		}
		assert.Equal(c, want, got)
	}, time.Minute, 20*time.Millisecond, topic)
}

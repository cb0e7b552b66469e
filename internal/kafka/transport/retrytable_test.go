package transport_test

import (
	"bytes"
	"flag"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/kafka/wire"
)

var update = flag.Bool("update", false, "write testdata/retrytable.md")

// The golden file makes every change to the class of an error code visible in a diff.
func TestRetriesDocument(t *testing.T) {
	path := filepath.Join("testdata", "retrytable.md")
	want := renderRetries()
	if *update {
		require.NoError(t, os.WriteFile(path, want, 0o644))
	}
	got, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), string(got), "write it with: go test ./internal/kafka/transport -run TestRetriesDocument -update")
}

const retriesHead = `# The retry table

TestRetriesDocument generates this file from retryrows.go. docs/internals/retries.md explains the classes.
`

func renderRetries() []byte {
	var b bytes.Buffer
	b.WriteString(retriesHead)
	last := int16(-1)
	for _, r := range transport.Rows() {
		if r.Key != last {
			last = r.Key
			number := fmt.Sprint(r.Key)
			if r.Key > kmsg.MaxKey {
				number = "a draft"
			}
			fmt.Fprintf(&b, "\n## %s (%s)\n\n| code | error | class | maybe applied | reason |\n|---|---|---|---|---|\n", transport.KeyName(r.Key), number)
		}
		code, name := "other", ""
		if !r.Rest {
			code, name = fmt.Sprint(r.Code), kerr.TypedErrorForCode(r.Code).Message
		}
		applied := ""
		if r.MaybeApplied {
			applied = "yes"
		}
		fmt.Fprintf(&b, "| %s | %s | %s | %s | %s |\n", code, name, r.Class, applied, r.Reason)
	}
	return b.Bytes()
}

func TestRetriesDocumentHasEveryClass(t *testing.T) {
	page, err := os.ReadFile(filepath.Join("..", "..", "..", "docs", "internals", "retries.md"))
	require.NoError(t, err)
	for _, r := range transport.Rows() {
		require.Contains(t, string(page), "\n| "+r.Class.String()+" | ")
	}
}

func TestTableIsWellFormed(t *testing.T) {
	type place struct{ key, code int16 }
	seen := make(map[place]bool)
	rests := make(map[int16]int)
	used := make(map[transport.Class]bool)
	for _, r := range transport.Rows() {
		require.NotEmpty(t, r.Reason, "%+v", r)
		used[r.Class] = true
		if r.Rest {
			rests[r.Key]++
			continue
		}
		require.False(t, seen[place{r.Key, r.Code}], "two rows for key %d, code %d", r.Key, r.Code)
		seen[place{r.Key, r.Code}] = true
		require.Equal(t, r.Class, transport.Classify(r.Key, r.Code))
		require.NotEqual(t, "UNKNOWN_SERVER_ERROR", kerr.TypedErrorForCode(r.Code).Message+map[bool]string{true: "!"}[r.Code == -1], "no such code")
	}
	for key := range rests {
		require.Equal(t, 1, rests[key], "key %d", key)
		require.False(t, transport.ClassifyPersistent(key).Retries(), "key %d", key)
		require.Equal(t, transport.ClassNone, transport.Classify(key, 0))
	}
	for _, key := range []kmsg.Key{
		kmsg.Produce, kmsg.Fetch, kmsg.ListOffsets, kmsg.Metadata, kmsg.FindCoordinator, kmsg.ApiVersions,
		kmsg.InitProducerID, kmsg.AddPartitionsToTxn, kmsg.AddOffsetsToTxn, kmsg.EndTxn, kmsg.TxnOffsetCommit,
		kmsg.DescribeProducers, kmsg.DescribeTransactions, kmsg.ListTransactions, wire.AddShareAcksToTxnKey, wire.TxnShareAcknowledgeKey, wire.TxnHeartbeatKey,
	} {
		require.Contains(t, rests, int16(key), "no rows for %s", key.Name())
	}
	for class := transport.ClassNone; class <= transport.ClassUnsupported; class++ {
		require.True(t, used[class], "no row is %s", class)
		require.NotEqual(t, "invalid", class.String())
	}
	require.Equal(t, "invalid", transport.Class(99).String())
}

func TestEveryCodeHasAClass(t *testing.T) {
	for _, key := range []int16{-1, 0, 1, 2, 3, 8, 10, 18, 22, 24, 25, 26, 28, 61, 65, 66, 76, wire.AddShareAcksToTxnKey, wire.TxnShareAcknowledgeKey, wire.TxnHeartbeatKey, math.MaxInt16} {
		for code := math.MinInt16; code <= math.MaxInt16; code++ {
			transport.Classify(key, int16(code))
		}
		for code := int16(-1); code < 140; code++ {
			class := transport.Classify(key, code)
			require.Equal(t, code == 0, class == transport.ClassNone && !(key == produce && code == kerr.DuplicateSequenceNumber.Code), "key %d, code %d", key, code)
		}
	}
}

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

	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/internal/wire"
)

var update = flag.Bool("update", false, "write docs/reference/retries.md")

func TestRetriesDocument(t *testing.T) {
	path := filepath.Join("..", "..", "docs", "reference", "retries.md")
	want := renderRetries()
	if *update {
		require.NoError(t, os.WriteFile(path, want, 0o644))
	}
	got, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), string(got), "write it with: go test ./internal/transport -run TestRetriesDocument -update")
}

const retriesHead = `# What each answer means

A test writes this page from the table that the code uses
(internal/transport/retryrows.go).

A request is repeated until an answer decides or the caller's context ends.
Attempts are not counted. Only records have limits: kgo.UnknownTopicRetries
(default 4) for a topic that no broker knows, and kgo.RecordRetries and
kgo.RecordDeliveryTimeout if you set them.

| class | what follows |
|---|---|
| none | the request has succeeded |
| retriable | the same request is sent again, after a wait |
| refresh | the coordinator or the leader is looked up, then the same request is sent again |
| abortable | the transaction can no longer be committed: abort it and go on |
| denied | authorization was refused and nothing changed; call again after the grant |
| fatal | the producer id can no longer be used: create a new session |
| fenced | another owner has the transactional id, or the epoch is no longer the current one; for EndTxn this does not show the outcome |
| unsupported | the broker or the version caps do not allow the request; nothing was applied |
| unknown | the answer shows neither that a retry helps nor what happened; the caller looks further |
| lost | the broker no longer has the group membership or the share session; another begins |

"Maybe applied" marks answers after which the request may have been applied all
the same. After such an answer, or none, a later refusal does not prove that
nothing happened. The session then asks the coordinator.

Without an answer:

| what happened | sent | what follows |
|---|---|---|
| the context ended before the request was written | no | the call ends; nothing happened |
| the context ended after that | yes | the call ends; the outcome is unknown |
| no connection, or the write failed before the first byte | no | the request is sent again, maybe to another broker |
| the connection ended after the write | yes | the same request is sent again; the first may have been applied |
| TLS or SASL failed | no | the call ends as denied |
| the broker does not have the request, or only in too low a version | no | the call ends as unsupported |
| the client was closed | maybe | the call ends as fatal |

After CONCURRENT_TRANSACTIONS, three retries follow at once. The next wait is a
millisecond, and doubles up to kgo.ConcurrentTransactionsBackoff (default 20
ms). InitProducerId waits for that time from the start. All other waits are
those of kgo.RetryBackoffFn, but the first is at most 50 ms and the others 1 s.

A broker that answers UNKNOWN_SERVER_ERROR at least 5 times in a row, for 10 s,
will always do so: the answer then counts as one of the row "other".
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
			fmt.Fprintf(&b, "\n## %s (%s)\n\n| code | error | class | maybe applied | why |\n|---|---|---|---|---|\n", transport.KeyName(r.Key), number)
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
	for _, r := range transport.Rows() {
		require.Contains(t, retriesHead, "\n| "+r.Class.String()+" | ")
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
		require.False(t, transport.ClassifyLasting(key).Retries(), "key %d", key)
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

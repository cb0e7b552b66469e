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

var update = flag.Bool("update", false, "write docs/reference/retries.md")

func TestRetriesDocument(t *testing.T) {
	path := filepath.Join("..", "..", "..", "docs", "reference", "retries.md")
	want := renderRetries()
	if *update {
		require.NoError(t, os.WriteFile(path, want, 0o644))
	}
	got, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), string(got), "write it with: go test ./internal/kafka/transport -run TestRetriesDocument -update")
}

const retriesHead = `# Retries and error codes

This page is generated from the retry table in internal/kafka/transport/retryrows.go.

A request is retried until it gets a definitive response or the caller's context
is done. Only records have other limits: kgo.UnknownTopicRetries (default 4) for
an unknown topic, and kgo.RecordRetries and kgo.RecordDeliveryTimeout if you set
them.

| class | handling |
|---|---|
| none | the request succeeded |
| retriable | the request is retried after a backoff |
| refresh | the coordinator or leader is looked up again, then the request is retried |
| abortable | the transaction can no longer be committed: abort it and continue |
| denied | authorization failed and nothing changed; retry once permission is granted |
| fatal | the producer ID can no longer be used: create a new session |
| fenced | another owner has the transactional ID, or the epoch is stale; for EndTxn this does not indicate the outcome |
| unsupported | the broker or the version caps do not allow the request; nothing was applied |
| unknown | the response indicates neither the outcome nor that a retry would help; the caller investigates further |
| lost | the broker no longer has the group membership or share session; the client starts a new one |

"Maybe applied" marks errors despite which the request may have been applied.
After such an error or a lost response, a rejected retry does not prove that
nothing happened, so the session queries the coordinator.

When there is no response:

| cause | sent | handling |
|---|---|---|
| the context was canceled before the request was written | no | the call fails; nothing was applied |
| the context was canceled after the request was written | yes | the call fails; the outcome is unknown |
| no connection, or the write failed before the first byte | no | the request is retried, possibly on another broker |
| the connection closed after the write | yes | the request is retried; the first attempt may have been applied |
| TLS or SASL failed | no | the call fails as denied |
| the broker does not support the request or the required version | no | the call fails as unsupported |
| the client was closed | maybe | the call fails as fatal |

After CONCURRENT_TRANSACTIONS, the first three retries are immediate. The backoff
then starts at 1 ms and doubles up to kgo.ConcurrentTransactionsBackoff (default
20 ms). InitProducerId uses that maximum from the start. All other retries use
kgo.RetryBackoffFn, capped at 50 ms for the first retry and 1 s afterward.

If a broker returns UNKNOWN_SERVER_ERROR at least 5 times in a row over 10 s, the
error is considered permanent and is handled like the request's "other" row.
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

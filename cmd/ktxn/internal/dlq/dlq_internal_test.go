package dlq

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/replaytag"

	"github.com/ktxn/ktxn/internal/share/claimlog"
)

func letterWith(headers ...string) Letter {
	r := &kgo.Record{Topic: "letters"}
	for _, h := range headers {
		key, value, _ := strings.Cut(h, "=")
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: key, Value: []byte(value)})
	}
	return Parse(r)
}

// Topics hold dead letters with these headers, both with and without ktxn's own for the group and the timestamp.
func TestReleasedDeadLetterIsRestored(t *testing.T) {
	headers := []string{
		"trace=1", "__connect.errors.topic=orders", "__connect.errors.partition=2", "__connect.errors.offset=7",
		"__connect.errors.connector.name=billing", "__connect.errors.task.id=0", "__connect.errors.stage=TASK_PUT",
		"__connect.errors.exception.message=no such customer", "__connect.errors.exception.stacktrace=goroutine 1",
	}
	l := letterWith(headers...)
	require.True(t, l.IsDeadLetter())
	require.Equal(t, []any{"orders", int32(2), int64(7)}, []any{l.SourceTopic, l.SourcePartition, l.SourceOffset})
	require.Equal(t, "billing", l.Connector())
	require.Equal(t, "no such customer", l.Cause())
	restored := l.Restore(Route{Topic: "orders"}, true)
	require.Equal(t, "1", lastValue(restored.Headers, "trace"))
	for _, h := range restored.Headers {
		require.NotContains(t, h.Key, "__connect.errors.")
	}

	l = letterWith(append(headers, "__ktxn.errors.group=billing", "__ktxn.errors.timestamp=1767225600000")...)
	require.Equal(t, "billing", l.Group)
	require.Equal(t, int64(1767225600000), l.Restore(Route{Topic: "orders"}, true).Timestamp.UnixMilli())
}

// Topics hold these headers on a record that was sent again for the second time.
func TestReleasedCopyNamesItsEarlierCopies(t *testing.T) {
	r := letterWith("__ktxn.replay.earlier=1:50:blue", "__ktxn.replay.earlier=1:60:green:eu", "__ktxn.replay=1:orders:cbf43926:red").Record
	r.Topic, r.Offset, r.Key, r.Value = "orders", 70, []byte("123"), []byte("456789")
	c := parseCopy(r)
	require.NotNil(t, c)
	require.Equal(t, []delivery{{50, "blue"}, {60, "green:eu"}, {70, "red"}}, c.history)
}

func TestParseReadsSpringsLatestFailure(t *testing.T) {
	for _, p := range []string{"kafka_dlt-", "kafka_"} {
		l := letterWith("trace=1", "springDeserializerExceptionKey=", p+"original-topic=earlier", p+"original-partition=\x00\x00\x00\x09",
			p+"exception-message=Listener method 'void pay(String)' threw exception; the bank is down",
			p+"original-topic=payments", p+"original-partition=\x00\x00\x01\x02", p+"original-offset=\x00\x00\x00\x01\x00\x00\x00\x00",
			p+"original-timestamp=\x00\x00\x00\x00\x00\x00\x00\x07", springGroupHeader+"=billing")
		require.Equal(t, "payments 258 4294967296 billing the bank is down", fmt.Sprintf("%s %d %d %s %s", l.SourceTopic, l.SourcePartition, l.SourceOffset, l.Group, l.Cause()))
		r := l.Restore(Route{}, true)
		origin := replaytag.Origin{Topic: "payments", Partition: 258, Offset: 4294967296, UnixMilli: 7}
		require.Equal(t, []kgo.RecordHeader{l.Headers[0], origin.HeaderFor(r)}, r.Headers)
		require.Equal(t, int64(7), r.Timestamp.UnixMilli())

		for _, bad := range []string{"", "1", "\xff\xff\xff\xf0", "\x00\x00\x00\x00\x00\x00\x00\x01"} {
			require.Equal(t, int32(-1), letterWith(p+"original-topic=payments", p+"original-partition="+bad).SourcePartition)
		}
	}
}

func TestParseIgnoresEarlierFailures(t *testing.T) {
	const connect, spring = "__connect.errors.topic=a", "kafka_dlt-original-topic=b"
	require.Equal(t, "b", letterWith(connect, spring).SourceTopic)
	require.Equal(t, "a", letterWith(spring, connect).SourceTopic)
	require.Empty(t, letterWith("__ktxn.errors.group=billing", connect).Group)
	require.Empty(t, letterWith(spring, springGroupHeader+"=billing", spring).Group)
}

func TestParseReadsSpringsOnlyFailureInAnyOrder(t *testing.T) {
	require.Equal(t, "billing", letterWith(springGroupHeader+"=billing", "kafka_dlt-original-topic=a").Group)
	require.Empty(t, letterWith("kafka_original-topic=a", springGroupHeader+"=billing", "kafka_dlt-original-topic=b").Group)
}

func TestCauseOmitsSpringsWrappers(t *testing.T) {
	const nested = "; nested exception is org.springframework.kafka.Some$Exception"
	for message, want := range map[string]string{
		"Listener failed" + nested + ": failed to deserialize" + nested + ": bad magic":     "failed to deserialize; bad magic",
		"Listener failed" + nested + ": Listener method 'void pay()' threw exception; down": "down",
		"Listener failed; nested exception is java.lang.NullPointerException":               "java.lang.NullPointerException",
	} {
		require.Equal(t, want, letterWith("kafka_dlt-original-topic=a", "kafka_dlt-exception-message="+message).Cause())
	}
}

func TestOwnerOfALetterWithoutAGroup(t *testing.T) {
	orders := []string{"orders"}
	reader := func(name string, isShare bool) group {
		if isShare {
			return group{name: name, kind: kindShare, committed: orders}
		}
		return group{name: name, committed: orders}
	}
	const class = "__connect.errors.exception.class.name=DataException"
	for name, c := range map[string]struct {
		groups       []group
		header, want string
	}{
		"a loop":                  {[]group{reader("x", false), reader("y", false)}, "", "x"},
		"a loop on a share group": {[]group{reader("x", true), reader("y", false)}, "", "x"},
		"a sink's default group":  {[]group{reader("connect-x", true), reader("y", false)}, "", "connect-x"},
		"a sink or its namesake":  {[]group{reader("x", false), reader("y", true)}, "", ""},
		"both names":              {[]group{reader("connect-x", false), reader("x", false)}, "", ""},
		"Connect":                 {[]group{reader("connect-x", false), reader("x", true)}, class, "connect-x"},
		"only Connect's namesake": {[]group{reader("x", false)}, class, ""},
	} {
		l := letterWith("__connect.errors.topic=orders", "__connect.errors.connector.name=x", c.header)
		require.Equal(t, c.want, (&Groups{byTopic: groupsByTopic(c.groups)}).OwnerOf(l), name)
		require.Empty(t, (&Groups{byTopic: groupsByTopic(c.groups), MayBeHidden: true}).OwnerOf(l), name)
	}
}

func TestGroupThatHasMovedOnIsNotKnownToRead(t *testing.T) {
	gs := Groups{byTopic: groupsByTopic([]group{{name: "x", committed: []string{"old", "new"}, subscribed: []string{"new"}}})}
	require.False(t, gs.ReadersOf("old").Has("x"))
	require.Equal(t, []string{"x"}, gs.ReadersOf("new").Except(""))
}

func TestShareGroupMayHaveConsumedACopyBelowItsLastClaim(t *testing.T) {
	claimed := []claimlog.PartitionStatus{{Topic: "orders", DoneBelow: 5, LastDone: 7}, {Topic: "orders", Partition: 1, DoneBelow: 90, LastDone: 89}}
	cs := Copies{progress: map[string]map[int32]progress{"blue": {0: claimedProgress(kadm.ShareOffset{Topic: "orders", StartOffset: 2}, claimed, "in doubt")}}}
	for offset, want := range map[int64]string{4: "false ", 5: "true in doubt", 7: "true in doubt", 8: "true "} {
		c := &Copy{Place: Place{Offset: offset}, history: []delivery{{offset, "blue"}}}
		cs.assess(c)
		require.Equal(t, want, fmt.Sprint(c.isStranded, " ", c.Doubt), offset)
	}
}

func TestPlacementWarnsOfGrowthDespiteAStrayKey(t *testing.T) {
	p := NewPlacement(6)
	for i := range 100 {
		key := fmt.Append(nil, "customer-", i)
		p.Add(key, PartitionOf(key, 3), 0)
	}
	p.Add([]byte("by hand"), 5, 0)
	require.Equal(t, MaybeGrown, p.Growth())
}

func TestPlacementTellsGrowthFromOtherPartitioners(t *testing.T) {
	growth := func(hash kgo.PartitionerHasher, keys, before, now int) Growth {
		p := NewPlacement(now)
		for i := range keys {
			key := fmt.Append(nil, "customer-", i)
			p.Add(key, int32(hash(key, before)), 0)
		}
		return p.Growth()
	}
	custom := func(key []byte, n int) int { return int(key[len(key)-1]) % n }
	for _, hash := range append(hashers[:], custom) {
		for n := 1; n <= 24; n++ {
			require.Equal(t, NotGrown, growth(hash, 100, n, n))
			for keys := range 20 {
				require.LessOrEqual(t, growth(hash, keys, n, n), MaybeGrown)
			}
		}
	}
	require.Equal(t, MaybeGrown, growth(murmur2, 100, 1, 4))
	require.Equal(t, Grown, growth(murmur2, 100, 3, 6))
	require.Equal(t, GrownWithOtherHash, growth(hashers[1], 100, 3, 6))
}

// If the search missed such a copy, it would send an earlier, stranded one again for a group that has the record.
func TestUntaggedCopyWithItsOwnTimestampIsACopy(t *testing.T) {
	l := letterWith("__connect.errors.topic=orders", "__connect.errors.partition=0", "__connect.errors.offset=7")
	c := parseCopy(l.Restore(Route{Topic: "orders"}, true))
	require.NotNil(t, c)
	require.True(t, c.WasSentFor("green"))
	require.Nil(t, parseCopy(&kgo.Record{Topic: "orders"}))
}

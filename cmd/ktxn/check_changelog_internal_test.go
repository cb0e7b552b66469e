package main

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/check"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// tableKit has a loop that counts the keys of two partitions. Its hangKit writes to the changelog.
type tableKit struct {
	*hangKit
	group, input string
	table        *state.Table[int]
	nc           *netclient.Client
	adm          *kadm.Client
}

func embeddedTableKit(t *testing.T, opts ...state.Opt) *tableKit {
	t.Helper()
	k := embeddedHangKit(t, txntest.SeedTopics(2, "orders"))
	k.topic = "log"
	return newTableKit(k, "g", "orders", opts...)
}

func newTableKit(base *hangKit, group, input string, opts ...state.Opt) *tableKit {
	t := base.t
	t.Helper()
	nc, err := netclient.New(base.opts...)
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	k := &tableKit{base, group, input, state.NewTable(base.topic, state.JSON[int](), opts...), nc, kadm.NewClient(base.client())}
	require.NoError(t, k.table.CreateChangelog(t.Context(), nc, input))
	return k
}

// process writes a record for each letter, with one string for each partition, and runs a loop until it has committed them.
func (k *tableKit) process(keys ...string) {
	k.t.Helper()
	cl := k.client(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for partition, letters := range keys {
		for _, key := range []byte(letters) {
			require.NoError(k.t, cl.ProduceSync(k.t.Context(), &kgo.Record{Topic: k.input, Partition: int32(partition), Key: []byte{key}}).FirstErr())
		}
	}
	count := txnloop.Each(func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		n, _, err := k.table.Get(tx, r)
		if err != nil {
			return err
		}
		return k.table.Set(tx, r, n+1)
	})
	loop, err := txnloop.New(k.nc, txnloop.ConsumerGroup(k.group, []string{k.input}), count, k.table.Opt())
	require.NoError(k.t, err)
	ctx, stop := context.WithCancel(k.t.Context())
	defer stop()
	done := make(chan error, 1)
	go func() { done <- loop.Run(ctx) }()
	want := int64(len(strings.Join(keys, "")))
	require.Eventually(k.t, func() bool { return len(done) > 0 || loop.Stats().Records >= want }, time.Minute, 10*time.Millisecond)
	stop()
	require.NoError(k.t, <-done)
	require.Equal(k.t, want, loop.Stats().Records)
}

// reset does what kafka-consumer-groups does with the rows of a file.
func (k *tableKit) reset(rows ...string) {
	k.t.Helper()
	var offsets kadm.Offsets
	for _, row := range rows {
		o := kadm.Offset{LeaderEpoch: -1}
		_, err := fmt.Sscan(strings.ReplaceAll(row, ",", " "), &o.Topic, &o.Partition, &o.At)
		require.NoError(k.t, err)
		offsets.Add(o)
	}
	require.NoError(k.t, k.adm.CommitAllOffsets(k.t.Context(), k.group, offsets))
}

func (k *tableKit) examine(code int, args ...string) checkResults {
	k.t.Helper()
	return k.check(k.t, code, append([]string{"--group", k.group, "--changelog", k.topic}, args...)...)
}

func TestCheckDescribesAHealthyChangelog(t *testing.T) {
	t.Parallel()
	k := embeddedTableKit(t)
	k.process("aba", "")
	writes := func() (counts []int) {
		for _, key := range []kmsg.Key{kmsg.Produce, kmsg.InitProducerID, kmsg.OffsetCommit, kmsg.TxnOffsetCommit, kmsg.JoinGroup, kmsg.CreateTopics} {
			counts = append(counts, k.fake.Requests(int16(key)))
		}
		return counts
	}
	before := writes()
	results := k.examine(exitOK)
	require.Equal(t, before, writes())
	require.Subset(t, results.with(check.OK), []string{"READ on topic orders", "WRITE on topic log", "changelog log", "changelog log partition 1"})
	require.Equal(t, check.Result{
		Check: "changelog log partition 0", Status: check.OK, Detail: "2 keys, 4 bytes; it belongs to offset 3",
		Table: &check.TablePartition{Input: "orders", Keys: 2, Bytes: 4, Offset: 3, ResetTo: -1},
	}, results["changelog log partition 0"])
	require.NotContains(t, k.expect(t, exitOK, "check", "--group", "g", "-o", "json").stdout, `"table"`)
}

func TestCheckListsOnlyTheOffsetsThatWereReset(t *testing.T) {
	t.Parallel()
	k := embeddedTableKit(t)
	k.process("aba", "cc")
	k.reset("orders,1,0")
	text := k.expect(t, exitFound, "check", "--group", "g", "--changelog", "log").stdout
	require.Contains(t, text, "missing      changelog log partition 1: 1 key, 2 bytes; it does not belong to the group's offset: the group is at offset 0,")
	require.Contains(t, text, "fix: reset this partition's offset to 2\n")
	require.Contains(t, text, "fix:\n    printf '%s\\n' orders,1,2 > ktxn-offsets.csv && kafka-consumer-groups.sh --bootstrap-server "+
		strings.Join(k.seeds, ",")+" --reset-offsets --group g --from-file ktxn-offsets.csv --execute\n")
}

func TestCheckRecoversExpiredOffsets(t *testing.T) {
	t.Parallel()
	k := embeddedTableKit(t)
	k.process("aba", "cc")
	k.group = "new\x1b[2J" // as after expiry, it has no offsets
	require.Contains(t, k.expect(t, exitUsage, "check", "--group", k.group, "--changelog", "log").stderr, "--changelog needs --topic")
	require.NotContains(t, k.expect(t, exitFound, "check", "--group", k.group, "--changelog", "log", "--topic", "orders").stdout, "\x1b")

	results := k.examine(exitFound, "--topic", "orders")
	require.Contains(t, results["changelog log partition 0"].Detail, "the group has committed nothing")
	rows := strings.Fields(results["offsets of group "+k.group].Command)[2:4]
	require.Equal(t, []string{"orders,0,3", "orders,1,2"}, rows)
	k.reset(rows...)
	require.Subset(t, k.examine(exitOK).with(check.OK), []string{"changelog log partition 0", "changelog log partition 1"})
	k.process("a", "c")

	k.reset("out,0,0")
	require.Contains(t, k.expect(t, exitUsage, "check", "--group", k.group, "--changelog", "log").stderr, `has offsets in ["orders" "out"]`)
}

// docs/runbooks.md and docs/reference/command.md advise these resets.
func TestKafkasToolResetsATablesOffsetsAsTheManualSays(t *testing.T) {
	c := kafkatest.Shared(t, kafkatest.Latest())
	k := newTableKit(newHangKit(t, c.Seeds(), c.Opts(), kafkatest.UniqueID(t)), kafkatest.UniqueID(t), kafkatest.Topic(t, c, 1))
	k.process("aba")
	require.NoError(t, readback.AwaitMarkers(t.Context(), k.opts, k.topic))
	requireOffset := func(want int64, why string) {
		offset, err := readback.GroupOffset(t.Context(), k.client(), k.group, k.input)
		require.NoError(t, err)
		require.Equal(t, want, offset, why)
	}
	requireOffset(3, "the loop's commit is complete")
	runbookReset := func(to string) {
		k.runTool("", k.toolCommandIn("runbooks.md", "kafka-consumer-groups.sh", "billing", k.group, "orders:3", k.input+":0", "--to-offset 1200", to))
	}
	pasteFix := func() {
		fix := k.examine(exitFound)["offsets of group "+k.group].Command
		writeFile, reset, _ := strings.Cut(fix, " && ")
		shell := exec.Command("sh", "-c", writeFile)
		shell.Dir = t.TempDir()
		require.NoError(t, shell.Run())
		k.runTool(shell.Dir, reset)
	}

	runbookReset("--to-offset 1")
	pasteFix()
	k.examine(exitOK)
	k.process("a")
	require.NoError(t, readback.AwaitMarkers(t.Context(), k.opts, k.topic))
	require.Equal(t, "3", k.visible(0)[len(k.visible(0))-1], "the count of a")
	requireOffset(4, "the loop's commit is complete")

	for _, to := range []string{"--to-offset 1200", "--to-latest"} {
		k.reset(k.input + ",0,0")
		runbookReset(to)
		requireOffset(4, "the end of the input")
	}

	require.NoError(t, k.client().ProduceSync(t.Context(), &kgo.Record{Topic: k.input}).FirstErr())
	k.purge(k.input)
	k.reset(k.input + ",0,5")
	pasteFix()
	requireOffset(5, "the log's start, since retention has deleted offset 4")
	k.examine(exitFound)
}

func TestCheckOffersNoResetForAChangedValue(t *testing.T) {
	t.Parallel()
	k := embeddedTableKit(t)
	k.process("aba", "cc")
	foreign := &kgo.Record{Topic: "log", Key: []byte("a"), Value: []byte("9")}
	require.NoError(t, k.client(kgo.RecordPartitioner(kgo.ManualPartitioner())).ProduceSync(t.Context(), foreign).FirstErr())
	results := k.examine(exitFound)
	require.Equal(t, []string{"changelog log partition 0"}, results.with(check.Missing))
	require.Contains(t, results["changelog log partition 0"].Detail, "another writer")
	require.Contains(t, results["changelog log partition 0"].Fix, "to rebuild the table")
}

func TestCheckDoesNotHangOnAnOpenTransaction(t *testing.T) {
	t.Parallel()
	k := embeddedTableKit(t)
	k.process("aba", "cc")
	w := k.writer("stuck")
	require.NoError(t, w.BeginTransaction())
	require.NoError(t, w.ProduceSync(t.Context(), &kgo.Record{Topic: "log", Key: []byte("a"), Value: []byte("9")}).FirstErr())
	results := k.examine(exitOK)
	require.Equal(t, check.Unverified, results["changelog log partition 0"].Status)
	require.Equal(t, check.OK, results["changelog log partition 1"].Status)
	require.Contains(t, results["changelog log partition 0"].Detail, "2 keys, 4 bytes read; waiting for the open transaction")
}

func TestCheckRejectsTheChangelogsThatRunRejects(t *testing.T) {
	t.Parallel()
	k := embeddedTableKit(t, state.ExpireAfter(time.Hour))
	k.process("a")
	_, err := k.adm.CreateTopic(t.Context(), 2, 1, nil, "plain")
	require.NoError(t, err)
	for topic, want := range map[string]string{"typo": "check its name", "out": "it has 3 partitions", "plain": `its cleanup.policy is "delete"`} {
		results := k.check(t, exitFound, "--group", "g", "--changelog", topic)
		require.Equal(t, []string{"changelog " + topic}, results.with(check.Missing))
		require.Contains(t, results["changelog "+topic].Detail, want)
		require.Empty(t, results["changelog "+topic].Fix+results["changelog "+topic].Command)
	}
	require.Contains(t, k.examine(exitFound)["changelog log"].Fix, "--expire-after")
	require.Contains(t, k.examine(exitFound, "--expire-after", "100h")["changelog log"].Detail, "at least twice that time")
	require.Equal(t, check.OK, k.examine(exitOK, "--expire-after", "1h")["changelog log partition 0"].Status)
	require.Contains(t, k.examine(exitFound, "--expire-after", "1h", "--topic", "typo").with(check.Unverified), "partitions of changelog log")
}

func TestCheckSaysWhichKeysRetentionCanHaveDeleted(t *testing.T) {
	t.Parallel()
	k := embeddedTableKit(t)
	k.process("ab")
	k.purge("log")
	require.Equal(t, check.Missing, k.examine(exitFound, "--expire-after", "1h")["changelog log partition 0"].Status)

	_, err := k.adm.AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "cleanup.policy", Value: new("compact,delete")}}, "log")
	require.NoError(t, err)
	results := k.examine(exitOK, "--expire-after", "1h")
	require.Contains(t, results["changelog log partition 0"].Detail, "retention can have deleted the 2 keys")
	require.NotContains(t, results["changelog log partition 1"].Detail, "retention")
}

func TestCheckRejectsWrongTableFlags(t *testing.T) {
	t.Parallel()
	k := embeddedHangKit(t)
	for args, want := range map[string]string{
		"--changelog log":                             "needs --group",
		"--group g --changelog=":                      "is empty",
		"--group g --changelog a/b":                   "not a valid topic name",
		"--group g --changelog log --share":           "needs a consumer group",
		"--group g --changelog log --topic a,b":       "only one --topic",
		"--group g --changelog log --topic log":       "must not be an input",
		"--group g --expire-after 1h":                 "needs --changelog",
		"--group g --changelog log --expire-after 0s": "more than 0",
	} {
		require.Contains(t, k.expect(t, exitUsage, strings.Fields("check "+args)...).stderr, want)
	}
}

func TestCheckExaminesAChangelogWithoutWriteACLOnKafka(t *testing.T) {
	t.Parallel()
	c := kafkatest.Shared(t, kafkatest.Secured())
	u, group, in, log := newSecuredUser(t, c), kafkatest.UniqueID(t), kafkatest.Topic(t, c, 2), kafkatest.UniqueID(t)
	k := newTableKit(newHangKit(t, nil, c.Opts(), log), group, in)
	k.process("aba", "cc")
	args := []string{"--group", group, "--changelog", log}
	u.allow(kmsg.ACLResourceTypeGroup, group, kmsg.ACLOperationDescribe)
	u.allow(kmsg.ACLResourceTypeTopic, in, kmsg.ACLOperationDescribe)
	require.Subset(t, u.check(t, exitFound, args...).with(check.Missing), []string{"READ on topic " + log, "WRITE on topic " + log})

	u.allow(kmsg.ACLResourceTypeTopic, log, kmsg.ACLOperationRead)
	k.reset(in + ",1,0")
	results := u.check(t, exitFound, args...)
	require.Contains(t, results.with(check.Missing), "WRITE on topic "+log)
	require.Contains(t, results["changelog "+log].Detail, "DESCRIBE_CONFIGS")
	require.Equal(t, check.OK, results["changelog "+log+" partition 0"].Status)
	require.Contains(t, results["offsets of group "+group].Command, " "+in+",1,2 ")
}

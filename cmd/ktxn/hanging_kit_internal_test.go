package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/hanging"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/txntest"
)

// hangKit runs transactions with kgo, which never repairs a marker.
type hangKit struct {
	invocation
	t     *testing.T
	fake  *txntest.Cluster // nil for a real cluster
	opts  []kgo.Opt
	topic string
	// stamp is the timestamp of all records. It lies ahead, so that no delay makes them look older than
	// their transaction.
	stamp time.Time

	ownMarkers int // WriteTxnMarkers requests that the command has not sent
}

func newHangKit(t *testing.T, seeds []string, opts []kgo.Opt, topic string) *hangKit {
	t.Helper()
	return &hangKit{invocation: invocation{seeds: seeds}, t: t, opts: opts, topic: topic, stamp: time.Now().Add(30 * time.Minute)}
}

// embeddedHangKit has the topic "out" with three partitions.
func embeddedHangKit(t *testing.T, opts ...txntest.Opt) *hangKit {
	t.Helper()
	fake := txntest.NewCluster(t, append([]txntest.Opt{txntest.NumBrokers(2), txntest.SeedTopics(3, "out")}, opts...)...)
	k := newHangKit(t, fake.ListenAddrs(), fake.Opts(), "out")
	k.fake = fake
	return k
}

func (k *hangKit) client(opts ...kgo.Opt) *kgo.Client {
	k.t.Helper()
	cl, err := kgo.NewClient(slices.Concat(k.opts, []kgo.Opt{kgo.MetadataMinAge(100 * time.Millisecond)}, opts)...)
	require.NoError(k.t, err)
	k.t.Cleanup(cl.Close)
	return cl
}

// beforeTV2 makes a client share its epoch among transactions on any cluster.
func beforeTV2() kgo.Opt { return kgo.MaxVersions(kversion.V3_9_0()) }

// writer takes over a transactional ID.
func (k *hangKit) writer(id string, opts ...kgo.Opt) *kgo.Client {
	k.t.Helper()
	cl := k.client(append(opts, kgo.TransactionalID(id), kgo.TransactionTimeout(10*time.Minute), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	_, _, err := cl.ProducerID(k.t.Context())
	require.NoError(k.t, err)
	return cl
}

// begin opens a transaction with a record in each partition.
func (k *hangKit) begin(w *kgo.Client, value string, partitions ...int32) {
	k.t.Helper()
	require.NoError(k.t, w.BeginTransaction())
	for _, p := range partitions {
		require.NoError(k.t, w.ProduceSync(k.t.Context(), &kgo.Record{Topic: k.topic, Partition: p, Value: []byte(value), Timestamp: k.stamp}).FirstErr())
	}
}

func (k *hangKit) end(w *kgo.Client, how kgo.TransactionEndTry) {
	k.t.Helper()
	require.NoError(k.t, w.EndTransaction(k.t.Context(), how))
}

// markWithNextEpoch writes the markers that Kafka would for TV2 or a timeout. The embedded cluster's own
// always have the epoch of the records.
func (k *hangKit) markWithNextEpoch(w *kgo.Client, how kgo.TransactionEndTry, partitions ...int32) {
	k.t.Helper()
	id, epoch, err := w.ProducerID(k.t.Context())
	require.NoError(k.t, err)
	var topics kadm.TopicsSet
	topics.Add(k.topic, partitions...)
	before := k.markersSent()
	_, err = kadm.NewClient(w).WriteTxnMarkers(k.t.Context(), kadm.TxnMarkers{ProducerID: id, ProducerEpoch: epoch + 1, Commit: bool(how), Topics: topics})
	require.NoError(k.t, err)
	k.ownMarkers += k.markersSent() - before
}

// lose writes "lost" to partition 0 and to the others, and loses the marker of partition 0.
func (k *hangKit) lose(w *kgo.Client, how kgo.TransactionEndTry, others ...int32) {
	k.t.Helper()
	k.begin(w, "lost", append(others, 0)...)
	if len(others) > 0 {
		k.markWithNextEpoch(w, how, others...)
	}
	k.endWithoutMarker(w, how)
}

// endWithoutMarker ends the transaction while partition 0 has no leader.
func (k *hangKit) endWithoutMarker(w *kgo.Client, how kgo.TransactionEndTry) {
	k.t.Helper()
	restore, err := k.fake.TakeOffline(k.topic, 0)
	require.NoError(k.t, err)
	k.end(w, how)
	restore()
}

// visible returns what a read_committed consumer gets from a partition.
func (k *hangKit) visible(partition int32) []string {
	k.t.Helper()
	records, err := readback.Visible(k.t.Context(), k.opts, k.topic)
	require.NoError(k.t, err)
	return testkit.Values(slices.DeleteFunc(records, func(r *kgo.Record) bool { return r.Partition != partition }))
}

func (k *hangKit) markersSent() int {
	return k.fake.Requests(int16(kmsg.WriteTxnMarkers)) - k.ownMarkers
}

// finding requires that hanging has exactly one.
func (k *hangKit) finding(args ...string) hangingRow {
	k.t.Helper()
	rows := decodeLines[hangingRow](k.t, k.expect(k.t, exitFound, append([]string{"hanging", "-o", "json"}, args...)...).stdout)
	require.Len(k.t, rows, 1)
	return rows[0]
}

// choice returns the command for an outcome, and requires that the finding has no fix.
func (k *hangKit) choice(f hangingRow, outcome hanging.Outcome) string {
	k.t.Helper()
	require.Empty(k.t, f.Fix)
	require.Len(k.t, f.Choices, 2)
	c := f.Choices[slices.IndexFunc(f.Choices, func(c hangingChoice) bool { return c.Outcome == outcome })]
	require.NotEmpty(k.t, c.Condition)
	return c.Command
}

// commands returns every command that a finding suggests, in the order of the output.
func (f hangingRow) commands() (commands []string) {
	if f.Fix != "" {
		commands = append(commands, f.Fix)
	}
	for _, c := range f.Choices {
		commands = append(commands, c.Command)
	}
	return commands
}

// purge deletes all records of a topic, as retention does.
func (k *hangKit) purge(topic string) {
	k.t.Helper()
	adm := kadm.NewClient(k.client())
	ends, err := adm.ListEndOffsets(k.t.Context(), topic)
	require.NoError(k.t, err)
	deleted, err := adm.DeleteRecords(k.t.Context(), ends.Offsets())
	require.NoError(k.t, err)
	require.NoError(k.t, deleted.Error())
}

// paste runs a suggested command that has no quotes, with nothing but what it says.
func (k *hangKit) paste(code int, command string) result {
	k.t.Helper()
	words := strings.Fields(command)
	require.Equal(k.t, "ktxn", words[0])
	require.NotContains(k.t, words, "--yes")
	return invocation{stdin: "y\n", env: k.env}.expect(k.t, code, words[1:]...)
}

// runWith runs the command with a given stdin and further client options.
func (k *hangKit) runWith(stdin io.Reader, opts []kgo.Opt, args ...string) result {
	k.t.Helper()
	var stdout, stderr strings.Builder
	a := &app{stdin: stdin, stdout: &stdout, stderr: &stderr, getenv: func(string) string { return "" }, conn: connection{extra: opts}}
	code := a.run(k.t.Context(), append([]string{"--brokers", strings.Join(k.seeds, ",")}, args...))
	k.t.Logf("$ ktxn %s\n%s%s(exit code %d)", strings.Join(args, " "), &stdout, &stderr, code)
	return result{code, stdout.String(), stderr.String()}
}

// whilePrompted runs a command, and confirms its prompt once meanwhile has returned.
func (k *hangKit) whilePrompted(meanwhile func(), args ...string) result {
	k.t.Helper()
	stdin := &heldAnswer{asked: make(chan struct{}), release: make(chan struct{})}
	done := make(chan result, 1)
	go func() { done <- k.runWith(stdin, nil, args...) }()
	select {
	case <-stdin.asked:
	case r := <-done:
		k.t.Fatalf("there was no prompt: %+v", r)
	}
	func() {
		defer close(stdin.release)
		meanwhile()
	}()
	return <-done
}

type heldAnswer struct{ asked, release chan struct{} }

func (h *heldAnswer) Read(p []byte) (int, error) {
	close(h.asked)
	<-h.release
	return copy(p, "y\n"), io.EOF
}

// await polls until a condition holds.
func (k *hangKit) await(what string, holds func() bool) {
	k.t.Helper()
	ctx, cancel := context.WithTimeout(k.t.Context(), 3*time.Minute)
	defer cancel()
	for !holds() {
		require.NoError(k.t, ctx.Err(), "waiting until %s", what)
		<-time.After(200 * time.Millisecond)
	}
}

func (k *hangKit) createACL(acl kmsg.CreateACLsRequestCreation) {
	k.t.Helper()
	req := kmsg.NewPtrCreateACLsRequest()
	req.Creations = append(req.Creations, acl)
	resp, err := req.RequestWith(k.t.Context(), k.client())
	require.NoError(k.t, err)
	require.NoError(k.t, kerr.ErrorForCode(resp.Results[0].ErrorCode))
}

// securedUser is a new user of the secured cluster.
type securedUser struct {
	invocation
	t    *testing.T
	c    *kafkatest.Cluster
	name string
}

func newSecuredUser(t *testing.T, c *kafkatest.Cluster) securedUser {
	t.Helper()
	name, file := kafkatest.UniqueID(t), filepath.Join(t.TempDir(), "client.properties")
	require.NoError(t, c.AddUser(t.Context(), name))
	require.NoError(t, os.WriteFile(file, []byte(c.JavaProperties(name)), 0o600))
	return securedUser{invocation{env: map[string]string{"KTXN_COMMAND_CONFIG": file}}, t, c, name}
}

func (u securedUser) allow(kind kmsg.ACLResourceType, name string, ops ...kmsg.ACLOperation) {
	u.t.Helper()
	for _, op := range ops {
		require.NoError(u.t, u.c.Allow(u.t.Context(), u.name, kind, name, op))
	}
}

// newSecuredOperator has the ACLs that the manual lists for hanging and repair.
func newSecuredOperator(t *testing.T, c *kafkatest.Cluster) securedUser {
	t.Helper()
	u := newSecuredUser(t, c)
	u.allow(kmsg.ACLResourceTypeTopic, "*", kmsg.ACLOperationRead)
	u.allow(kmsg.ACLResourceTypeGroup, "*", kmsg.ACLOperationDescribe)
	u.allow(kmsg.ACLResourceTypeTransactionalId, "*", kmsg.ACLOperationDescribe)
	u.allow(kmsg.ACLResourceTypeCluster, "kafka-cluster", kmsg.ACLOperationAlter, kmsg.ACLOperationClusterAction) // the latter for older brokers
	return u
}

// toolCommandIn returns the first command for one of Kafka's tools on a page, for the kit's cluster. replacements are
// pairs of an example's text and this test's.
func (k *hangKit) toolCommandIn(page, script string, replacements ...string) string {
	k.t.Helper()
	text, err := os.ReadFile("../../docs/" + page)
	require.NoError(k.t, err)
	command := regexp.MustCompile(regexp.QuoteMeta(script) + ` --bootstrap-server HOST:9092 .*`).FindString(string(text))
	require.NotEmpty(k.t, command)
	return strings.NewReplacer(append(replacements, "HOST:9092", k.seeds[0])...).Replace(command)
}

// runTool runs a command for one of Kafka's tools, which must have no quotes.
func (k *hangKit) runTool(dir, command string) {
	k.t.Helper()
	words := strings.Fields(command)
	out, err := kafkatest.RunBinScript(k.t.Context(), dir, words[0], words[1:]...)
	k.t.Logf("$ %s\n%s", command, out)
	require.NoError(k.t, err)
}

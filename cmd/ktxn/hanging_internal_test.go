package main

import (
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/hanging"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestHangingReportsAnOldOpenTransaction(t *testing.T) {
	t.Parallel()
	for _, version := range []int16{2, 0} {
		k := embeddedHangKit(t, txntest.TransactionVersion(version))
		w := k.writer("billing")
		k.begin(w, "done", 1)
		k.end(w, kgo.TryCommit)
		k.begin(w, "open", 1)
		require.Regexp(t, "Younger transactions are open.*\nNothing hangs in the 3 partitions", k.expect(t, exitOK, "hanging", "--older-than", "1h").stderr)

		f := k.finding("--older-than", "0")
		id, epoch, err := w.ProducerID(t.Context())
		require.NoError(t, err)
		require.Equal(t, hangingRow{
			Cause: hanging.Open, Topic: "out", Partition: 1, Offset: 2, Since: f.Since, TransactionalID: "billing", ProducerID: id, ProducerEpoch: epoch,
			Detail:  "it is still open, and times out at " + hanging.Timestamp(f.Since.Add(10*time.Minute)) + ", which aborts it; if its writer is running, wait",
			Choices: f.Choices,
		}, f)

		r := k.expect(t, exitFailed, "repair", "out", "--partition", "1", "--offset", "2", "--abort", "--producer-stopped", "--yes")
		require.Contains(t, r.stdout, "its coordinator still has it open")
		require.Zero(t, k.markersSent())

		require.Equal(t, []string{k.choice(f, hanging.Abort), k.choice(f, hanging.Commit)}, f.commands())
		k.paste(exitOK, f.commands()[0])
		k.expect(t, exitOK, "hanging", "--older-than", "0")
		require.Equal(t, []string{"done"}, k.visible(1))
	}
}

func TestHangingPrintsOneEscapedParagraphPerTransaction(t *testing.T) {
	k := embeddedHangKit(t)
	k.begin(k.writer("it's\x1b[2J"), "open", 0, 2)
	text := k.expect(t, exitFound, "hanging", "--older-than", "0").stdout
	require.Regexp(t, `^Transactional ID "it's\\x1b\[2J", producer ID \d+, epoch 0
  holds    out partition 0 at offset 0 since .*
  holds    out partition 2 at offset 0 since .*
  why      it is still open.*
           .*
  abort    only if its writer is gone, and no completed checkpoint or database
           has it as prepared:
    ktxn --brokers=\S+ abort \$'ktxn1:.*:it\\047s\\033\[2J'
  commit   only if its writer is gone, and a completed checkpoint or a database
           has it as prepared:
    ktxn --brokers=\S+ commit \$'ktxn1:.*:it\\047s\\033\[2J'

$`, text)
}

func TestHangingReportsATwoPhaseTransaction(t *testing.T) {
	k := embeddedHangKit(t, txntest.KIP939())
	nc, err := k.fake.NewClient()
	require.NoError(t, err)
	defer nc.Close()
	p, err := producer.NewTransactional(nc, "prepared", kgo.RecordPartitioner(kgo.ManualPartitioner()), producer.SessionOpts(txnsession.TwoPhaseCommit()))
	require.NoError(t, err)
	defer p.Close(t.Context())
	require.NoError(t, p.Initialize(t.Context()))
	require.NoError(t, p.Begin(t.Context()))
	p.Produce(t.Context(), &kgo.Record{Topic: "out", Value: []byte("prepared")}, nil)
	_, err = p.Prepare(t.Context())
	require.NoError(t, err)

	f := k.finding("--older-than", "0")
	require.Equal(t, hanging.TwoPhase, f.Cause)
	require.Len(t, f.Choices, 2)
	k.paste(exitOK, f.commands()[0])
	require.Equal(t, []string{"prepared"}, k.visible(0))
}

func TestHangingReportsMarkersThatAreBeingWritten(t *testing.T) {
	k := embeddedHangKit(t)
	w := k.writer("slow")
	k.begin(w, "slow", 0)
	defer k.fake.StallMarkers()()
	k.end(w, kgo.TryCommit)
	f := k.finding("--older-than", "0")
	require.Equal(t, hanging.Ending, f.Cause)
	require.Empty(t, f.commands())
	require.Contains(t, k.expect(t, exitFailed, "repair", "out", "--partition", "0", "--offset", "0", "--commit", "--yes").stdout, "still writing")
	require.Zero(t, k.markersSent())
}

// afterResponse calls a function when a response has arrived, before the client sees it.
type afterResponse struct {
	key kmsg.Key
	do  func()
}

func (h afterResponse) OnBrokerRead(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == int16(h.key) {
		h.do()
	}
}

// The coordinator has completed the transaction that the leader had open, just as if its marker were lost.
func TestHangingIgnoresATransactionThatEndsDuringTheScan(t *testing.T) {
	for _, key := range []kmsg.Key{kmsg.DescribeProducers, kmsg.Fetch} {
		k := embeddedHangKit(t)
		w := k.writer("healthy")
		k.begin(w, "healthy", 0)
		hook := afterResponse{key, sync.OnceFunc(func() { assert.NoError(t, w.EndTransaction(t.Context(), kgo.TryCommit)) })}
		require.Equal(t, exitOK, k.runWith(nil, []kgo.Opt{kgo.WithHooks(hook)}, "hanging", "--older-than", "0").code)
		require.Equal(t, []string{"healthy"}, k.visible(0))
	}
}

func TestHangingNamesWhatItCannotExamine(t *testing.T) {
	t.Parallel()
	k := embeddedHangKit(t, txntest.SeedTopics(5, "wide"))
	for _, partition := range []int32{0, 1, 2, 4} {
		_, err := k.fake.TakeOffline("wide", partition)
		require.NoError(t, err)
	}
	r := k.expect(t, exitFailed, "hanging", "wide", "typo")
	require.Contains(t, r.stderr, "Not examined: typo: the topic does not exist")
	require.Contains(t, r.stderr, "Not examined: wide partitions 0-2,4: no leader")
	require.Contains(t, r.stderr, "the scan is incomplete, with no findings in the 1 partition examined")
	require.Contains(t, k.expect(t, exitFailed, "hanging", "misspelled").stderr, "no partition was examined")

	gaps := decodeLines[hangingGapRow](t, k.expect(t, exitFailed, "hanging", "--group", "typo", "-o", "json").stdout)
	require.Len(t, gaps, 1)
	require.Equal(t, "not_examined", gaps[0].Cause)
	require.Contains(t, gaps[0].Detail, `group "typo", which has no offsets or members`)
}

func TestHangingIsIncompleteIfAGroupCoordinatorFails(t *testing.T) {
	k := embeddedHangKit(t)
	failing := k.fake.Inject(txntest.Fault{Key: int16(kmsg.ListGroups), Node: 1, Times: -1, Action: txntest.Answer, Code: kerr.UnknownServerError.Code})
	require.Contains(t, k.expect(t, exitFailed, "hanging", "out").stderr, "Not examined: the offsets of some groups")
	require.Positive(t, failing.Hits())
}

func TestHangingBatchesThousandsOfPartitions(t *testing.T) {
	k := embeddedHangKit(t, txntest.SeedTopics(3000, "wide"))
	k.topic = "wide"
	k.begin(k.writer("wide"), "open", 2999)
	before := k.fake.Requests(txntest.AnyKey)
	require.EqualValues(t, 2999, k.finding("--older-than", "0").Partition)
	require.Less(t, k.fake.Requests(txntest.AnyKey)-before, 100)
}

func TestHangingExaminesTheTopicsAndOffsetsOfAGroup(t *testing.T) {
	t.Parallel()
	k := embeddedHangKit(t, txntest.SeedTopics(1, "other"))
	nc, err := k.fake.NewClient()
	require.NoError(t, err)
	defer nc.Close()
	s, err := txnsession.New(nc, "offsets")
	require.NoError(t, err)
	defer s.Close(t.Context())
	require.NoError(t, s.Initialize(t.Context()))
	sendOffset := func() {
		require.NoError(t, s.Begin(t.Context()))
		require.NoError(t, s.SendOffsets(t.Context(), map[string]map[int32]kgo.EpochOffset{"out": {0: {Epoch: -1}}}, txnsession.Unfenced("billing")))
	}
	sendOffset()
	require.NoError(t, s.Commit(t.Context()))
	k.topic = "other"
	k.begin(k.writer("elsewhere"), "open", 0)
	k.expect(t, exitOK, "hanging", "--group", "billing", "--older-than", "0")

	sendOffset() // the embedded cluster has no __consumer_offsets
	require.Contains(t, k.expect(t, exitFailed, "hanging", "--group", "billing").stderr, `an open transaction holds offsets of group "billing"`)
	require.Contains(t, k.expect(t, exitFailed, "hanging", "out").stderr, `an open transaction holds offsets of group "billing"`)
	commit := afterResponse{kmsg.OffsetFetch, sync.OnceFunc(func() { assert.NoError(t, s.Commit(t.Context())) })}
	r := k.runWith(nil, []kgo.Opt{kgo.WithHooks(commit)}, "hanging", "out")
	require.Equal(t, exitOK, r.code, "a healthy commit")
	require.Contains(t, r.stderr, `Examined: topic "out", and the offsets of group "billing".`)
	for _, command := range []string{"hanging", "repair"} {
		require.Contains(t, k.expect(t, exitFailed, command, "out", "--group", "typo").stderr, `group "typo", which does not exist`)
	}

	k.topic = "out"
	k.begin(k.writer("upstream"), "open", 2)
	require.Equal(t, "upstream", k.finding("--group", "billing", "--older-than", "0").TransactionalID)
}

// docs/reference/metrics.md advises hanging --group for a blocked share group.
func TestHangingFindsTheTransactionThatBlocksAShareGroup(t *testing.T) {
	t.Parallel()
	k := newEmbeddedLoopKit(t)
	k.ktxn(exitOK, "claims", "create")
	require.NoError(t, shareconsumer.SetGroupConfig(k.Ctx(), k.Client(), "shipping", map[string]string{
		"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed",
	}))
	k.produce(k.order(0, "ann", "before"))
	end := k.begin("upstream", k.order(0, "ann", "open"))
	loop, stopAfter := k.startLoop(txnloop.ShareGroup("shipping", []string{k.input}))
	k.awaitLoop(loop, 1)
	require.Contains(t, k.ktxn(exitFound, "hanging", "--group", "shipping", "--older-than", "0").stdout, `Transactional ID "upstream"`)
	end(kgo.TryCommit)
	stopAfter(2)
}

// requireUnidentified requires that an open transaction in partition 0 is not taken for an orphan.
func (k *hangKit) requireUnidentified(why string) {
	k.t.Helper()
	f := k.finding(k.topic, "--older-than", "0")
	require.Equal(k.t, hanging.Unidentified, f.Cause)
	require.Contains(k.t, f.Detail, why)
	require.Empty(k.t, f.commands())
	require.Contains(k.t, k.expect(k.t, exitFailed, "repair", k.topic, "--partition", "0", "--offset", "0", "--abort", "--yes").stdout, repairRejected)
}

// operatorHangKit runs the command as a user who may do anything, until an ACL denies it.
func operatorHangKit(t *testing.T) *hangKit {
	t.Helper()
	all := func(kind kmsg.ACLResourceType, name string) kfake.ACL {
		return kfake.ACL{Resource: kind, Name: name, Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: kmsg.ACLOperationAll, Allow: true}
	}
	k := embeddedHangKit(t, txntest.SeedTopics(1, "payroll"), txntest.Superuser("PLAIN", "admin", "p"), txntest.KfakeOpts(kfake.EnableACLs(), kfake.User("PLAIN", "operator", "p",
		all(kmsg.ACLResourceTypeTopic, "*"), all(kmsg.ACLResourceTypeTransactionalId, "*"), all(kmsg.ACLResourceTypeCluster, "kafka-cluster"))))
	k.env = map[string]string{"KTXN_SECURITY_PROTOCOL": "SASL_PLAINTEXT", "KTXN_SASL_MECHANISM": "PLAIN", "KTXN_SASL_USERNAME": "operator", "KTXN_SASL_PASSWORD": "p"}
	return k
}

// The hidden topic has the marker which shows that the coordinator's commit is a later transaction's.
func TestHangingProvesNothingWhileATopicIsHidden(t *testing.T) {
	for _, pattern := range []kmsg.ACLResourcePatternType{kmsg.ACLResourcePatternTypeLiteral, kmsg.ACLResourcePatternTypePrefixed} {
		k := operatorHangKit(t)
		k.expect(t, exitOK, "hanging")
		k.createACL(kmsg.CreateACLsRequestCreation{
			ResourceType: kmsg.ACLResourceTypeTopic, ResourceName: "payroll", ResourcePatternType: pattern,
			Principal: "User:operator", Host: "*", Operation: kmsg.ACLOperationAll, PermissionType: kmsg.ACLPermissionTypeDeny,
		})
		require.Contains(t, k.expect(t, exitFailed, "hanging").stderr, `"payroll"`)

		k.lose(k.writer("id", beforeTV2()), kgo.TryAbort)
		w := k.writer("id", beforeTV2())
		k.topic = "payroll"
		k.begin(w, "next", 0)
		k.end(w, kgo.TryCommit)
		f := k.finding("out")
		require.Empty(t, f.Fix)
		require.Regexp(t, `incomplete: missing DESCRIBE ACL on .*"payroll"`, f.Evidence)
		k.expect(t, exitUnknown, "repair", "out", "--yes")
		require.Zero(t, k.markersSent())
	}
}

func TestHangingDoesNotTakeADeniedIDForAnOrphan(t *testing.T) {
	k := operatorHangKit(t)
	k.begin(k.writer("payroll-1"), "open", 0)
	k.createACL(kmsg.CreateACLsRequestCreation{
		ResourceType: kmsg.ACLResourceTypeTransactionalId, ResourceName: "payroll", ResourcePatternType: kmsg.ACLResourcePatternTypePrefixed,
		Principal: "User:operator", Host: "*", Operation: kmsg.ACLOperationDescribe, PermissionType: kmsg.ACLPermissionTypeDeny,
	})
	k.requireUnidentified(`missing DESCRIBE ACL on the transactional IDs with the prefix "payroll"`)
	require.Zero(t, k.markersSent())
}

func TestHangingDoesNotTakeAnUnavailableCoordinatorsIDForAnOrphan(t *testing.T) {
	t.Parallel()
	k := embeddedHangKit(t)
	k.begin(k.writer("billing"), "open", 0)
	require.NoError(t, k.fake.MoveCoordinator("billing", 1))
	loading := k.fake.Inject(txntest.Fault{Key: int16(kmsg.ListTransactions), Node: 1, Times: -1, Action: txntest.Answer, Code: kerr.CoordinatorLoadInProgress.Code})
	k.requireUnidentified("a transaction coordinator is unavailable")
	require.Positive(t, loading.Hits())
	require.Zero(t, k.markersSent())
}

func TestDiagnosisRejectsBadArgumentsBeforeConnecting(t *testing.T) {
	for args, want := range map[string]string{
		"hanging a/b":                                            "not a valid topic name",
		"hanging --group=":                                       "--group is empty",
		"hanging --older-than=-1s":                               "must not be negative",
		"repair --group=":                                        "--group is empty",
		"repair out --abort":                                     "apply to one transaction",
		"repair out --partition 0 --producer-stopped":            "apply to one transaction",
		"repair out --offset 0":                                  "--offset needs --partition",
		"repair --partition 0":                                   "exactly one topic",
		"repair out --partition -1":                              "must not be negative",
		"repair out --partition 0 --offset 0 --commit --abort":   "either --commit or --abort",
		"check --topic orders":                                   "--topic needs --group",
		"check --group g --topic=":                               "--topic is empty",
		"check --group g --claim-log claims":                     "--claim-log needs --share",
		"check --group g --topic orders --dead-letter-topic a/b": "not a valid topic name",
	} {
		require.Contains(t, invocation{}.expect(t, exitUsage, strings.Fields(args)...).stderr, want)
	}
}

func TestHangingKeepsAnIDWithSpacesOnOneLine(t *testing.T) {
	const id = "Source: orders -> Map -> Sink: invoices 3f2b8c1e9d4a4e7b3f2b8c1e9d4a4e7b-12"
	require.Contains(t, hangingText(hangingPage, []hangingRow{{TransactionalID: id}}), id)
}

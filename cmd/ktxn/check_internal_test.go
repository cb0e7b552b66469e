package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/check"
	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

// checkResults holds the results of ktxn check by name.
type checkResults map[string]check.Result

func (in invocation) check(t *testing.T, code int, args ...string) checkResults {
	t.Helper()
	results := make(checkResults)
	for _, r := range decodeLines[check.Result](t, in.expect(t, code, append([]string{"check", "-o", "json"}, args...)...).stdout) {
		results[r.Check] = r
	}
	return results
}

func (results checkResults) with(status check.Status) (names []string) {
	for name, r := range results {
		if r.Status == status {
			names = append(names, name)
		}
	}
	return names
}

func TestCheckListsTheFeatures(t *testing.T) {
	t.Parallel()
	drafts := []string{"keeping prepared transactions", "transaction heartbeats", "transactional acknowledgements"}
	old := embeddedHangKit(t, txntest.TransactionVersion(0))
	require.ElementsMatch(t, append(drafts, "transaction version 2", "two-phase commit", "share groups with a claim log"), old.check(t, exitOK).with(check.Unsupported))
	require.Contains(t, old.expect(t, exitOK, "check").stdout, "unsupported  transaction version 2: transaction.version is 0; needs Kafka 4.0\n             fix:\n    kafka-features.sh --bootstrap-server "+
		strings.Join(old.seeds, ",")+" upgrade --feature transaction.version=2\n")
	require.Contains(t, old.check(t, exitFound, "--group", "g", "--share").with(check.Missing), "share groups with a claim log")

	all := embeddedHangKit(t, txntest.KIP939(), txntest.KIP1309(), txntest.KIP1289(txntest.LocksHeld))
	results := all.check(t, exitOK, "--group", "g", "--share")
	require.Empty(t, results.with(check.Unsupported))
	require.Equal(t, check.OK, results["claim log ktxn-claims"].Status)
}

func TestCheckFindsInternalTopicsThatCannotBeCreated(t *testing.T) {
	t.Parallel()
	factors := func(replicas string) txntest.Opt {
		return txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{
			"share.coordinator.state.topic.replication.factor": replicas, "transaction.state.log.replication.factor": replicas,
		}))
	}
	small := embeddedHangKit(t, factors("3"))
	results := small.check(t, exitFound, "--group", "g", "--share")
	require.Subset(t, results.with(check.Missing), []string{"transactions", "share groups"})
	require.Equal(t, "__share_group_state cannot be created: share.coordinator.state.topic.replication.factor is 3, but the number of live brokers is 2", results["share groups"].Detail)
	require.Equal(t, check.Unsupported, small.check(t, exitFound)["share groups"].Status, "without --share")

	fitting := embeddedHangKit(t, factors("2"))
	degraded := embeddedHangKit(t, factors("3"), txntest.SeedTopics(1, "__share_group_state", "__transaction_state"))
	for _, k := range []*hangKit{fitting, degraded} {
		require.Subset(t, k.check(t, exitOK).with(check.OK), []string{"transactions", "share groups"})
	}
}

func TestCheckAgreesWithTheLibraryOnLostMarkers(t *testing.T) {
	t.Parallel()
	behindAProxy := kversion.Stable() // which hides a request version that 4.3 has added
	behindAProxy.SetMaxKeyVersion(int16(kmsg.DescribeLogDirs), 4)
	for want, versions := range map[check.Status]*kversion.Versions{check.OK: kversion.V4_1_0(), check.Warning: behindAProxy} {
		k := embeddedHangKit(t, txntest.KfakeOpts(kfake.MaxVersions(versions)))
		nc, err := k.fake.NewClient()
		require.NoError(t, err)
		t.Cleanup(nc.Close)
		require.Equal(t, want == check.Warning, door.Of(nc).MayLoseMarkers(t.Context(), ""))
		require.Equal(t, want, k.check(t, exitOK)["lost markers"].Status)
	}
}

func TestCheckFindsTheSettingsThatALoopLacks(t *testing.T) {
	t.Parallel()
	k := embeddedHangKit(t, txntest.SeedTopics(1, "in", "letters"))
	loop := []string{"--group", "g", "--topic", "in", "--output-topic", "out", "--share"}
	before := k.fake.Requests(int16(kmsg.FindCoordinator))
	results := k.check(t, exitFound, append(loop, "--dead-letter-topic", "typo")...)
	require.Equal(t, []string{"topic typo"}, results.with(check.Missing))
	require.Subset(t, results.with(check.Unverified), []string{"share.auto.offset.reset", "share.isolation.level", "claim log ktxn-claims"})
	require.Equal(t, "kafka-configs.sh --bootstrap-server "+strings.Join(k.seeds, ",")+" --alter --group g --add-config share.isolation.level=read_committed", results["share.isolation.level"].Command)
	require.Equal(t, before, k.fake.Requests(int16(kmsg.FindCoordinator)))
	require.Zero(t, k.fake.Requests(int16(kmsg.InitProducerID)))

	nc, err := k.fake.NewClient()
	require.NoError(t, err)
	defer nc.Close()
	_, err = kadm.NewClient(nc.KgoClient()).AlterShareGroupOffsets(t.Context(), "g", kadm.Offsets{"in": {0: {}}})
	require.NoError(t, err)
	require.ElementsMatch(t, []string{"share.auto.offset.reset", "claim log ktxn-claims"}, k.check(t, exitFound, loop...).with(check.Missing), "the group has progress")

	require.NoError(t, shareconsumer.SetGroupConfig(t.Context(), nc, "g", map[string]string{"share.auto.offset.reset": "latest", "share.isolation.level": "read_committed"}))
	invocation{}.expect(t, exitOK, strings.Fields(results["claim log ktxn-claims"].Command)[1:]...)
	require.Contains(t, k.check(t, exitOK, append(loop, "--dead-letter-topic", "letters")...).with(check.Warning), "max.message.bytes of letters")

	require.Contains(t, k.check(t, exitFound, append(loop, "--claim-log", "out")...)["claim log out"].Detail, "3 partitions")
	require.Equal(t, []string{"topic in"}, k.check(t, exitFound, append(loop, "--dead-letter-topic", "in")...).with(check.Missing))
}

func TestCheckNamesMissingACLsOnKafka(t *testing.T) {
	t.Parallel()
	kafkatest.Needs(t, kafkatest.ShareGroups)
	c := kafkatest.Shared(t, kafkatest.Secured())
	u, group, shared := newSecuredUser(t, c), kafkatest.UniqueID(t), kafkatest.UniqueID(t)
	in, out, letters, claims := kafkatest.Topic(t, c, 1), kafkatest.Topic(t, c, 1), kafkatest.Topic(t, c, 1), kafkatest.UniqueID(t)
	k := newHangKit(t, nil, c.Opts(), out)
	adm := kadm.NewClient(k.client())
	var start kadm.Offsets
	start.AddOffset(in, 0, 0, -1)
	require.NoError(t, adm.CommitAllOffsets(t.Context(), group, start))
	running := k.writer(group + "/" + in + "/0/0")
	k.begin(running, "undisturbed", 0)

	loop := []string{"--group", group, "--topic", in, "--output-topic", out, "--dead-letter-topic", letters}
	ids := "WRITE on transactional IDs " + group + "/*"
	required := []string{"READ on group " + group, ids, "READ on topic " + in, "WRITE on topic " + out, "WRITE on topic " + letters}
	results := u.check(t, exitFound, loop...)
	require.ElementsMatch(t, required, results.with(check.Missing))
	require.Equal(t, "kafka-acls.sh --bootstrap-server "+strings.Join(c.Seeds(), ",")+` --command-config "${ADMIN_CONFIG:?}" --add --allow-principal User:`+
		u.name+" --operation WRITE --transactional-id "+group+"/ --resource-pattern-type prefixed", results[ids].Command)

	grant := func(read, write kmsg.ACLOperation) {
		u.allow(kmsg.ACLResourceTypeGroup, group, read)
		u.allow(kmsg.ACLResourceTypeTransactionalId, group+"/*", write)
		u.allow(kmsg.ACLResourceTypeTopic, in, read)
		u.allow(kmsg.ACLResourceTypeTopic, out, write)
		u.allow(kmsg.ACLResourceTypeTopic, letters, write)
	}
	grant(kmsg.ACLOperationDescribe, kmsg.ACLOperationDescribe)
	require.ElementsMatch(t, required, u.check(t, exitFound, loop...).with(check.Missing))
	grant(kmsg.ACLOperationRead, kmsg.ACLOperationWrite)
	results = u.check(t, exitOK, loop...)
	require.Subset(t, results.with(check.OK), append(required, "transaction version 2", "share groups with a claim log"))
	losesMarkers := c.Spec().Has(kafkatest.LostMarkers)
	warnings := []string{"DESCRIBE_CONFIGS on topic " + letters}
	if losesMarkers {
		warnings = append(warnings, "lost markers", "READ on topic "+out, "READ on topic __consumer_offsets", "ALTER on the cluster")
	}
	require.ElementsMatch(t, warnings, results.with(check.Warning))
	require.Contains(t, u.check(t, exitFound, append(loop, "--share")...).with(check.Missing), "group "+group)

	nc, err := netclient.New(c.Opts()...)
	require.NoError(t, err)
	defer nc.Close()
	require.NoError(t, shareconsumer.CreateClaimLog(t.Context(), nc, claims, nil))
	u.allow(kmsg.ACLResourceTypeGroup, shared, kmsg.ACLOperationRead)
	u.allow(kmsg.ACLResourceTypeTopic, claims, kmsg.ACLOperationRead)
	u.allow(kmsg.ACLResourceTypeCluster, "kafka-cluster", kmsg.ACLOperationAlter)
	results = u.check(t, exitFound, "--group", shared, "--topic", in, "--share", "--claim-log", claims)
	require.ElementsMatch(t, []string{"WRITE on transactional IDs " + shared + "/*", "WRITE on topic " + claims}, results.with(check.Missing))
	require.Subset(t, results.with(check.Warning), []string{"share.auto.offset.reset", "share.isolation.level"})
	require.Equal(t, []string{"claim log " + claims}, results.with(check.Unverified))
	require.Contains(t, results.with(check.OK), "READ on group "+shared)
	if losesMarkers {
		require.Contains(t, results.with(check.OK), "ALTER on the cluster")
	}

	k.end(running, kgo.TryCommit)
	listed, err := adm.ListTransactions(t.Context(), nil, nil)
	require.NoError(t, err)
	require.NotContains(t, strings.Join(listed.TransactionalIDs(), " "), "ktxn-check")
}

package main

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
)

// docs/reference/claim-log.md has these steps.
func TestClaimsSkipAndRecoverDecideWhatBecomesOfPassedRecords(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		k.Needs(kafkatest.ShareGroups)
		topic, group := kafkatest.UniqueID(t), kafkatest.UniqueID(t)
		log := "--claim-log=" + topic
		source := txnloop.ShareGroup(group, []string{k.input}, shareconsumer.ClaimLog(topic))
		k.produce(k.order(0, "a", "1"), k.order(1, "b", "2"))
		loop, stopAfter := k.startLoop(source)
		k.awaitLoop(loop, 2)
		require.Contains(t, k.ktxn(exitFailed, "claims", "skip", log, group, k.input, "--yes").stderr, "still has members")
		stopAfter(2)
		k.awaitMarkers(topic)
		require.Empty(t, k.claimStatus(exitOK, log, group).Group.WithoutClaim)

		k.produce(k.order(0, "a", "3"), k.order(0, "a", "4"), k.order(1, "b", "5"))
		moved, err := k.adm.AlterShareGroupOffsets(k.Ctx(), group, kadm.Offsets{k.input: {0: {At: 3}, 1: {Partition: 1, At: 2}}})
		require.NoError(t, err)
		require.Equal(t, map[int32]error{0: nil, 1: nil}, moved[k.input])
		skipped := passedRecords{Topic: k.input, Partition: 0, Offsets: []offsetRange{{1, 2}}}
		recovered := passedRecords{Topic: k.input, Partition: 1, Offsets: []offsetRange{{1, 1}}}
		require.Equal(t, []passedRecords{skipped, recovered}, k.claimStatus(exitFound, log, group).Group.WithoutClaim)
		require.Contains(t, k.ktxn(exitFound, "claims", "status", log, group).stdout, "Without a claim  offsets 1-2 of partition 0")

		k.ktxn(exitUsage, "claims", "skip", log, group, k.input, "first")
		require.Contains(t, k.ktxn(exitFailed, "claims", "skip", log, group, "other", "--yes").stderr, "has no offsets")
		require.Contains(t, k.ktxn(exitOK, "claims", "skip", log, group, k.input, "--dry-run").stdout, "would never deliver")
		invocation{seeds: k.Seeds, stdin: "n\n"}.expect(t, exitFailed, "claims", "skip", log, group, k.input)
		require.Len(t, k.claimStatus(exitFound, log, group).Group.WithoutClaim, 2, "nothing was written")

		decided := k.ktxn(exitOK, "claims", "skip", log, group, k.input, "0", "--yes", "-o", "json")
		require.Equal(t, []passedDecision{{topic, group, []passedRecords{skipped}, false}}, decodeLines[passedDecision](t, decided.stdout))
		require.Equal(t, []passedRecords{recovered}, k.claimStatus(exitFound, log, group).Group.WithoutClaim)
		require.Contains(t, k.ktxn(exitOK, "claims", "recover", log, group, k.input, "--yes").stdout, "offsets 1 of partition 1")
		_, stopAfter = k.startLoop(source)
		stopAfter(1)
		k.awaitMarkers(topic)
		require.Empty(t, k.claimStatus(exitOK, log, group).Group.WithoutClaim)
	})
}

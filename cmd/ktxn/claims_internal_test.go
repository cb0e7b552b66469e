package main

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/share/claimlog"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

func (k *loopKit) claimStatus(code int, args ...string) claimLogStatus {
	k.Helper()
	rows := decodeLines[claimLogStatus](k.T, k.ktxn(code, append([]string{"claims", "status", "-o", "json"}, args...)...).stdout)
	require.Len(k, rows, 1)
	return rows[0]
}

// emptyClaim returns a claim on no records, in format 1.
func emptyClaim(group string) *kgo.Record {
	return &kgo.Record{Topic: "ktxn-claims", Value: append(append([]byte{1, 1, byte(len(group))}, group...), 0, 0)}
}

func TestClaimsCommandsFollowAGroupThroughAReset(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		k.Needs(kafkatest.ShareGroups)
		topic, group := kafkatest.UniqueID(t), kafkatest.UniqueID(t)
		log := "--claim-log=" + topic
		require.Contains(t, k.ktxn(exitOK, "claims", "create", log, "--dry-run").stdout, "Would create claim log")
		require.Equal(t, "missing", k.claimStatus(exitFound, log).Settings)
		require.Contains(t, k.ktxn(exitOK, "claims", "create", log, "--topic-config", "segment.ms=600000").stdout, "  segment.ms=600000\n")
		require.Contains(t, k.ktxn(exitOK, "claims", "create", log).stdout, "already exists")
		require.Contains(t, k.claimStatus(exitFound, log, group).Problems[0], "no claims of group")

		require.NoError(t, shareconsumer.SetGroupConfig(k.Ctx(), k.Client(), group, map[string]string{
			"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed",
		}))
		source := txnloop.ShareGroup(group, []string{k.input}, shareconsumer.ClaimLog(topic))
		k.produce(k.order(0, "a", "1"), k.order(0, "a", "2"), k.order(0, "a", "3"), k.order(1, "b", "4"))
		loop, stopAfter := k.startLoop(source)
		k.awaitLoop(loop, 4)
		k.awaitMarkers(topic)
		require.Contains(t, k.ktxn(exitFailed, "claims", "bump", log, group, "--yes").stderr, "still has members")
		stopAfter(4)

		status := k.claimStatus(exitOK, log, group)
		require.Equal(t, "ok", status.Settings)
		require.Equal(t, []string{group}, status.Groups)
		require.Positive(t, status.Bytes)
		require.Empty(t, status.OpenClaims)
		require.Zero(t, status.Group.Generation)
		require.NotNil(t, status.Group.LastCheckpoint)
		require.Len(t, status.Group.Partitions, 2)
		for i, done := range []int64{3, 1} {
			p := status.Group.Partitions[i]
			require.Equal(t, k.input, p.Topic)
			require.Equal(t, [2]int64{done, done - 1}, [2]int64{p.DoneBelow, p.LastDone})
			require.GreaterOrEqual(t, p.Verified, int64(0))
		}
		require.Regexp(t, `Generation +0\n(?s:.*)\n`+k.input+` +0 +3 +2 `, k.ktxn(exitOK, "claims", "status", log, group).stdout)
		require.Contains(t, k.ktxn(exitOK, "claims", "bump", log, group, "--dry-run").stderr, "does not appear to be rewound")

		rewound, err := k.adm.AlterShareGroupOffsets(k.Ctx(), group, kadm.Offsets{k.input: {0: {}, 1: {Partition: 1}}})
		require.NoError(t, err)
		require.Equal(t, map[int32]error{0: nil, 1: nil}, rewound[k.input])
		require.Contains(t, k.claimStatus(exitFound, log, group).Problems[0], "run ktxn claims bump")
		require.Contains(t, k.ktxn(exitFound, "claims", "status", log, group).stderr, " claims bump --claim-log "+topic+" "+group+"\n")

		declined := invocation{seeds: k.Seeds, stdin: "n\n"}.expect(t, exitFailed, "claims", "bump", log, group)
		require.Contains(t, declined.stderr, "even if its output was committed before")
		require.NotContains(t, declined.stderr, "does not appear to be rewound")
		require.Equal(t, status.EndOffset, k.claimStatus(exitFound, log, group).EndOffset, "nothing was written")

		bumped := invocation{seeds: k.Seeds, stdin: "y\n"}.expect(t, exitOK, "claims", "bump", log, group, "-o", "json")
		require.Equal(t, []generationBump{{topic, group, 1, false}}, decodeLines[generationBump](t, bumped.stdout))
		status = k.claimStatus(exitOK, log, group)
		require.Equal(t, int64(1), status.Group.Generation)
		require.Equal(t, int64(-1), status.Group.Partitions[0].LastDone)

		_, stopAfter = k.startLoop(source)
		stopAfter(4) // all are processed again
	})
}

func TestClaimsStatusShowsOpenClaims(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	k.ktxn(exitOK, "claims", "create")
	k.begin("finished", emptyClaim("audit"))(kgo.TryCommit)
	claim := emptyClaim("billing")
	claim.Timestamp = time.Now().Add(-time.Hour).Truncate(time.Second).UTC()
	end := k.begin("billing/dead/0", claim, emptyClaim("billing"))

	status := k.claimStatus(exitFound)
	require.Equal(t, []openClaimStatus{{claimLogEntry{3, claim.Timestamp}, "billing", claim.ProducerID, "billing/dead/0"}}, status.OpenClaims)
	require.Regexp(t, "offset 3 has been open .* ktxn hanging ktxn-claims", status.Problems[0])
	require.Contains(t, k.ktxn(exitFound, "claims", "status").stdout, "transactional ID billing/dead/0")
	require.Regexp(t, `\n    ktxn --brokers=\S+ hanging ktxn-claims\n`, k.ktxn(exitFound, "claims", "status").stderr)

	end(kgo.TryAbort)
	require.Equal(t, "Claim log        ktxn-claims\nSettings         ok\nSize             4 records, 38 bytes, from offset 0 to 6\n"+
		"Open claims      none\nGroups           audit\n", k.ktxn(exitOK, "claims", "status").stdout)
	require.Contains(t, k.ktxn(exitOK, "claims", "status", "audit").stdout, "Last checkpoint  none\n")
}

func TestInspectingAClaimLogNeverTrimsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := txntest.NewCluster(t, txntest.InMemory())
		nc, err := c.NewClient()
		require.NoError(t, err)
		defer nc.Close()
		require.NoError(t, shareconsumer.CreateClaimLog(t.Context(), nc, "ktxn-claims", nil))
		cl, err := kgo.NewClient(c.Opts()...)
		require.NoError(t, err)
		defer cl.Close()
		var claims []*kgo.Record
		for range 2000 { // far more than a member reads before it trims
			claims = append(claims, emptyClaim("billing"))
		}
		require.NoError(t, cl.ProduceSync(t.Context(), claims...).FirstErr())

		for range 2 {
			log, err := claimlog.Inspect(t.Context(), door.Of(nc), "ktxn-claims", "billing")
			require.NoError(t, err)
			require.Equal(t, [2]int64{0, 2001}, [2]int64{log.Start, log.End})
			time.Sleep(time.Minute) // the bubble's clock
		}
	})
}

func TestClaimsCommandsReportAnUnusableLog(t *testing.T) {
	t.Parallel()
	for want, spoil := range map[string]func(k *loopKit){
		"set retention.ms to -1": func(k *loopKit) {
			_, err := k.adm.AlterTopicConfigs(k.Ctx(), []kadm.AlterConfig{{Name: "retention.ms", Value: new("86400000")}}, "ktxn-claims")
			require.NoError(k, err)
		},
		"not a claim log record": func(k *loopKit) { k.produce(&kgo.Record{Topic: "ktxn-claims", Value: []byte("hello")}) },
		"no checkpoint covers": func(k *loopKit) {
			_, err := k.adm.DeleteRecords(k.Ctx(), kadm.Offsets{"ktxn-claims": {0: {Topic: "ktxn-claims", At: 2}}})
			require.NoError(k, err)
		},
	} {
		t.Run(want, func(t *testing.T) {
			k := newEmbeddedLoopKit(t)
			k.ktxn(exitOK, "claims", "create")
			k.begin("member", emptyClaim("billing"))(kgo.TryCommit)
			spoil(k)
			require.Contains(t, k.ktxn(exitFound, "claims", "status", "billing").stderr, want)
			require.Contains(t, k.ktxn(exitFailed, "claims", "create").stderr, want)
			require.Contains(t, k.ktxn(exitFailed, "claims", "bump", "billing", "--yes").stderr, want)
		})
	}
}

func TestClaimsCommandsChangeNothingWithAWrongName(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		k.Needs(kafkatest.ShareGroups)
		log := "--claim-log=" + kafkatest.UniqueID(t)
		require.Contains(t, k.ktxn(exitFailed, "claims", "bump", log, "billing", "--yes").stderr, "does not exist")
		k.ktxn(exitOK, "claims", "create", log)
		require.Regexp(t, `no claims of group "biling".*\n    ktxn --brokers=\S+ claims status --claim-log `, k.ktxn(exitFailed, "claims", "bump", log, "biling", "--yes").stderr)
		require.Empty(t, k.claimStatus(exitOK, log).Groups)

		ordinary := "--claim-log=" + k.input
		k.ktxn(exitFailed, "claims", "create", ordinary, "--topic-config", "segment.ms=600000")
		k.ktxn(exitFailed, "claims", "bump", ordinary, "billing", "--yes")
		configs, err := k.adm.DescribeTopicConfigs(k.Ctx(), k.input)
		require.NoError(t, err)
		for _, c := range configs[0].Configs {
			require.NotContains(t, []string{"segment.ms=600000", "retention.ms=-1"}, c.Key+"="+c.MaybeValue())
		}
		ends, err := k.adm.ListEndOffsets(k.Ctx(), k.input)
		require.NoError(t, err)
		require.Zero(t, ends[k.input][0].Offset)
	})
}

func TestClaimsStatusNamesAMissingACL(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	k.ktxn(exitOK, "claims", "create")
	deny := func(key kmsg.Key) *txntest.Injection {
		return k.embedded.Inject(txntest.Fault{Key: int16(key), Node: txntest.AnyNode, Times: -1, Action: txntest.Answer, Code: kerr.TopicAuthorizationFailed.Code})
	}
	configs := deny(kmsg.DescribeConfigs)
	require.Equal(t, "unverified", k.claimStatus(exitOK).Settings)
	require.Positive(t, configs.Hits())
	fetch := deny(kmsg.Fetch)
	require.Contains(t, k.ktxn(exitFailed, "claims", "status").stderr, `missing READ ACL on topic "ktxn-claims"`)
	require.Positive(t, fetch.Hits())
}

func TestClaimsStatusPrintsTheCommandThatCreatesThatLog(t *testing.T) {
	k := embeddedHangKit(t)
	_, command, _ := strings.Cut(k.expect(t, exitFound, "claims", "status", "--claim-log", "other").stderr, "\n")
	k.paste(exitOK, command)
	require.Contains(t, k.expect(t, exitOK, "claims", "status", "--claim-log", "other").stdout, "1 record,")
}

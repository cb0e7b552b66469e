package txnloop_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// denying returns s with a user who may do everything but some operations on a topic.
func (s setup) denying(topic string, ops ...kmsg.ACLOperation) setup {
	var acls []kfake.ACL
	for _, resource := range []kmsg.ACLResourceType{kmsg.ACLResourceTypeTopic, kmsg.ACLResourceTypeGroup, kmsg.ACLResourceTypeTransactionalId} {
		acls = append(acls, kfake.ACL{Resource: resource, Name: "*", Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: kmsg.ACLOperationAll, Allow: true})
	}
	for _, op := range ops {
		acls = append(acls, kfake.ACL{Resource: kmsg.ACLResourceTypeTopic, Name: topic, Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: op})
	}
	s.name += ", " + topic
	s.cluster = append(slices.Clip(s.cluster),
		txntest.Superuser("PLAIN", "admin", "secret"), txntest.KfakeOpts(kfake.EnableACLs(), kfake.User("PLAIN", "user", "secret", acls...)))
	return s
}

// userProcess is a process of the user that denying adds.
func (k *kit) userProcess() *process {
	p := k.process()
	nc, err := netclient.New(kgo.SeedBrokers(k.raw.OptValue(kgo.SeedBrokers).([]string)...), kgo.Dialer(p.net.Dial),
		kgo.SASL(plain.Auth{User: "user", Pass: "secret"}.AsMechanism()), kgo.WithLogger(&p.log), netclient.WithHooks(p))
	require.NoError(k, err)
	k.Cleanup(nc.Close)
	p.nc = nc
	return p
}

func TestUnwritableTopicEndsRunBeforeTheFirstFetch(t *testing.T) {
	for _, topic := range []string{"letters", "claims-in"} {
		t.Run(topic, func(t *testing.T) {
			on(t, []setup{withClaims.denying(topic, kmsg.ACLOperationWrite)}, 1, func(k *kit) {
				k.produce(1)
				p := k.userProcess()
				err := p.run(k.source(), k.mirror, txnloop.DeadLetters(k.letters)).wait()
				require.ErrorIs(k, err, kerr.TopicAuthorizationFailed)
				require.ErrorContains(k, err, `missing WRITE ACL on topic "`+topic+`"`)
				require.Zero(k, p.net.Requests(int16(kmsg.ShareFetch)))
			})
		})
	}
}

// A restart costs a consumer group nothing, so it needs the ACL only for its first dead letter.
func TestConsumerGroupStartsWithAnUnwritableDeadLetterTopic(t *testing.T) {
	on(t, []setup{cooperative.denying("letters", kmsg.ACLOperationWrite)}, 1, func(k *kit) {
		k.produce(2)
		k.userProcess().run(k.source(), k.mirror, txnloop.DeadLetters(k.letters))
		k.finished()
	})
}

func TestForbiddenDefaultClaimLogIsNamed(t *testing.T) {
	on(t, []setup{setup{name: "share group", share: true}.denying("ktxn-claims", kmsg.ACLOperationAll)}, 1, func(k *kit) {
		require.NoError(k, shareconsumer.CreateClaimLog(k.Context(), k.nc, "ktxn-claims", nil))
		err := k.userProcess().run(k.source(), k.mirror).wait()
		require.ErrorIs(k, err, shareconsumer.ErrClaimLogConfig)
		require.ErrorContains(k, err, `missing READ ACL on topic "ktxn-claims"`)
		require.NotContains(k, err.Error(), "KIP-1289")
	})
}

func TestKIP1289NeedsNoACLOnTheDefaultClaimLog(t *testing.T) {
	on(t, []setup{withKIP1289.denying("ktxn-claims", kmsg.ACLOperationAll)}, 1, func(k *kit) {
		k.produce(2)
		k.userProcess().run(k.source(), k.mirror)
		k.finished()
	})
}

func TestOptionalACLsOnTheClaimLogAreOnlyLogged(t *testing.T) {
	on(t, []setup{withClaims.denying("claims-in", kmsg.ACLOperationDelete, kmsg.ACLOperationDescribeConfigs)}, 1, func(k *kit) {
		p := k.userProcess().run(k.source(), k.mirror)
		k.eventually("trimming fails", func() bool {
			k.produce(1)
			k.pass(5 * time.Second)
			return len(p.said(`missing DELETE ACL on topic "claims-in"`)) > 0
		})
		k.finished()
		require.Len(k, p.said("missing DESCRIBE_CONFIGS ACL"), 1)
	})
}

func TestShareGroupReadsTheInputsThatItMay(t *testing.T) {
	on(t, []setup{withClaims.denying("other", kmsg.ACLOperationRead)}, 1, func(k *kit) {
		_, err := k.admin.CreateTopic(k.Context(), 1, 1, nil, "other")
		require.NoError(k, err)
		k.produce(2)
		p := k.userProcess().run(txnloop.ShareGroup(k.group, []string{k.in, "other"}, shareconsumer.ClaimLog(k.claimLog())), k.mirror)
		k.finished()
		require.NoError(k, p.stop())

		err = k.userProcess().run(txnloop.ShareGroup(k.group, []string{"other"}, shareconsumer.ClaimLog(k.claimLog())), k.mirror).wait()
		require.ErrorContains(k, err, `missing READ ACL on topic "other"`)
	})
}

// The coordinator's error code does not say which topic it is.
func TestRejectedHeartbeatNamesTheForbiddenInput(t *testing.T) {
	on(t, []setup{withClaims.denying("other", kmsg.ACLOperationAll)}, 1, func(k *kit) {
		p := k.userProcess()
		rejected := p.inject(kmsg.ShareGroupHeartbeat, faultnet.Answer, faultnet.Forever, kerr.TopicAuthorizationFailed.Code)
		err := p.run(txnloop.ShareGroup(k.group, []string{k.in, "other"}, shareconsumer.ClaimLog(k.claimLog())), k.mirror).wait()
		require.ErrorContains(k, err, `missing READ ACL on topic "other"`)
		require.NotContains(k, err.Error(), `"in"`)
		require.Positive(k, rejected.Hits())
	})
}

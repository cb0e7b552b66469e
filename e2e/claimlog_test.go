package e2e_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
)

// The error names each ACL that is missing on the claim log. Without DELETE, processing
// continues.
func TestACLsOnAClaimLog(t *testing.T) {
	kafkatest.Needs(t, kafkatest.ShareGroups)
	t.Parallel()
	l := newLoop(t)
	log, admin := "claims-"+l.user, l.Kgo(kgo.DefaultProduceTopic(l.input), kgo.ProducerLinger(0))
	super, err := netclient.New(l.Kafka.Opts()...)
	require.NoError(t, err)
	defer super.Close()
	require.NoError(t, shareconsumer.CreateClaimLog(l.Ctx(), super, log, nil))
	require.NoError(t, shareconsumer.SetGroupConfig(l.Ctx(), super, l.group.name, map[string]string{"share.auto.offset.reset": "earliest"}))
	l.allow(l.txn, l.group, l.read)

	warned := new(testkit.Log)
	nc := l.securedClient(l.user, kgo.WithLogger(warned))
	c, err := shareconsumer.New(nc, l.group.name, shareconsumer.Topics(l.input), shareconsumer.ClaimLog(log), shareconsumer.AssumeGroupIsSetUp())
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close(context.Background()) })
	s := l.Session(nc, l.txn.name)
	require.NoError(t, s.Initialize(l.Ctx()))
	process := func() error {
		require.NoError(t, admin.ProduceSync(l.Ctx(), kgo.StringRecord("in")).FirstErr())
		b, err := c.Poll(l.Ctx(), 0)
		if err != nil {
			return err
		}
		require.NoError(t, s.Begin(l.Ctx()))
		require.NoError(t, c.AcknowledgeTransactionally(l.Ctx(), s, shareconsumer.Accept(b.Records...)...))
		if err = s.Commit(l.Ctx()); err != nil {
			require.NoError(t, s.Abort(l.Ctx()))
		}
		return err
	}
	for _, op := range []kmsg.ACLOperation{kmsg.ACLOperationRead, kmsg.ACLOperationWrite} {
		err := process()
		require.ErrorIs(t, err, shareconsumer.ErrClaimLogConfig)
		require.ErrorContains(t, err, op.String())
		l.allow(acl{kmsg.ACLResourceTypeTopic, log, op})
	}
	require.NoError(t, shareconsumer.CreateClaimLog(l.Ctx(), nc, log, nil), "it exists, so CREATE is not needed")
	for began := time.Now(); warned.Count("DELETE") == 0; {
		require.NoError(t, process())
		require.Less(t, time.Since(began), time.Minute, "no warning that the log cannot be trimmed")
	}
	require.NoError(t, process())
}

// A claim log must keep its records as safely as the transaction log.
func TestReplicasOfAClaimLog(t *testing.T) {
	kafkatest.Needs(t, kafkatest.ShareGroups)
	k := onKafka(t, kafkatest.ThreeNodes(), 1)
	nc, raw := k.Client(), k.Kgo()
	require.NoError(t, k.Session(nc, kafkatest.UniqueID(t)).Initialize(k.Ctx())) // creates the transaction log
	require.NoError(t, shareconsumer.CreateClaimLog(k.Ctx(), nc, kafkatest.UniqueID(t), nil))
	for want, c := range map[string]struct {
		replicas       int16
		setting, value string
	}{
		"replication factor of 1":            {1, "min.insync.replicas", "1"},
		"set min.insync.replicas to 2":       {3, "min.insync.replicas", "1"},
		"set unclean.leader.election.enable": {3, "unclean.leader.election.enable", "true"},
	} {
		topic := kafkatest.UniqueID(t)
		testkit.CreateTopic(t, raw, topic, 1, c.replicas, map[string]*string{"retention.ms": new("-1"), c.setting: &c.value})
		err := shareconsumer.CreateClaimLog(k.Ctx(), nc, topic, nil)
		require.ErrorIs(t, err, shareconsumer.ErrClaimLogConfig)
		require.ErrorContains(t, err, want)
	}
}

// docs/security.md lists these ACLs. Each error names the next one, and the backlog waits meanwhile.
func TestNewShareGroupNeedsTheDocumentedACLs(t *testing.T) {
	kafkatest.Needs(t, kafkatest.ShareGroups)
	t.Parallel()
	l := newLoop(t)
	l.feed("backlog")
	log := "claims-" + l.user
	l.allow(l.group, l.read, acl{kmsg.ACLResourceTypeTopic, log, kmsg.ACLOperationRead}, acl{kmsg.ACLResourceTypeTopic, log, kmsg.ACLOperationWrite})
	c, err := shareconsumer.New(l.securedClient(l.user), l.group.name, shareconsumer.Topics(l.input), shareconsumer.ClaimLog(log))
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close(context.Background()) })
	for _, missing := range []acl{
		{kmsg.ACLResourceTypeGroup, l.group.name, kmsg.ACLOperationDescribeConfigs},
		{kmsg.ACLResourceTypeGroup, l.group.name, kmsg.ACLOperationAlterConfigs},
		{kmsg.ACLResourceTypeTopic, log, kmsg.ACLOperationCreate},
	} {
		_, err := c.Poll(l.Ctx(), 0)
		require.ErrorContains(t, err, missing.missing())
		require.ErrorContains(t, c.Err(), "have an administrator run")
		l.allow(missing)
	}
	batch, err := c.Poll(l.Ctx(), 0)
	require.NoError(t, err)
	require.Equal(t, "backlog", string(batch.Records[0].Value))
	require.NoError(t, c.Err())
}

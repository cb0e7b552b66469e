package e2e_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// lostMarkerCase is a session with its own partition and group on the node that is killed.
type lostMarkerCase struct {
	user   string
	commit bool
	group  string
	p      *producer.Producer
}

// The super user repairs with WriteTxnMarkers. The other has only the documented ACLs.
func TestIdleSessionsRepairMarkersThatKafkaLoses(t *testing.T) {
	const victim, user, output, input = 3, "documented", "output", "input"
	kafkatest.Needs(t, kafkatest.LostMarkers)
	spec := kafkatest.Secured()
	spec.Nodes, spec.Overrides = 3, "offsets.topic.replication.factor=1\noffsets.topic.num.partitions=3\ntransaction.state.log.num.partitions=1"
	c := kafkatest.Own(t, spec)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cl, err := kgo.NewClient(append(c.Opts(), kgo.MetadataMinAge(100*time.Millisecond))...)
	require.NoError(t, err)
	defer cl.Close()
	admin := kadm.NewClient(cl)
	await := func(what string, holds func() bool) {
		t.Helper()
		for !holds() {
			require.NoError(t, ctx.Err(), "waiting until %s", what)
			<-time.After(100 * time.Millisecond)
		}
	}

	cases := []*lostMarkerCase{{user: user, commit: true}, {user: user}, {user: kafkatest.SuperUser, commit: true}, {user: kafkatest.SuperUser}}
	create := kmsg.NewPtrCreateTopicsRequest()
	create.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: output, NumPartitions: -1, ReplicationFactor: -1}}
	for i := range cases {
		create.Topics[0].ReplicaAssignment = append(create.Topics[0].ReplicaAssignment,
			kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: int32(i), Replicas: []int32{victim}})
	}
	created, err := create.RequestWith(ctx, cl)
	require.NoError(t, err)
	require.NoError(t, kerr.ErrorForCode(created.Topics[0].ErrorCode))
	require.NoError(t, c.CreateTopic(ctx, input, 1))
	require.NoError(t, c.AddUser(ctx, user))
	require.NoError(t, c.Allow(ctx, user, kmsg.ACLResourceTypeTopic, output, kmsg.ACLOperationWrite))
	require.NoError(t, c.Allow(ctx, user, kmsg.ACLResourceTypeTopic, input, kmsg.ACLOperationRead))

	write := func(i int, value string, offset int64) {
		t.Helper()
		p := cases[i].p
		require.NoError(t, p.Begin(ctx))
		require.NoError(t, p.ProduceSync(ctx, &kgo.Record{Topic: output, Partition: int32(i), Value: fmt.Append(nil, value, i)}).FirstErr())
		require.NoError(t, p.SendOffsets(ctx, map[string]map[int32]kgo.EpochOffset{input: {0: {Epoch: -1, Offset: offset}}}, txnsession.Unfenced(cases[i].group)))
	}
	end := func(p *producer.Producer, commit bool) {
		t.Helper()
		if commit {
			require.NoError(t, p.Commit(ctx))
		} else {
			require.NoError(t, p.Abort(ctx))
		}
		_, err := kafkatest.AwaitTxn(ctx, c, p.TransactionSession().TransactionalID())
		require.NoError(t, err)
	}
	groups := 0
	for i, s := range cases {
		await("a group is on the node", func() bool {
			groups++
			s.group = fmt.Sprint("group", groups)
			return admin.FindGroupCoordinators(ctx, s.group)[s.group].NodeID == victim
		})
		require.NoError(t, c.Allow(ctx, user, kmsg.ACLResourceTypeGroup, s.group, kmsg.ACLOperationRead))
		require.NoError(t, c.Allow(ctx, user, kmsg.ACLResourceTypeTransactionalId, s.group, kmsg.ACLOperationWrite))
		nc, err := netclient.New(c.UserOpts(s.user)...)
		require.NoError(t, err)
		defer nc.Close()
		s.p, err = producer.NewTransactional(nc, s.group, kgo.RecordPartitioner(kgo.ManualPartitioner()), producer.SessionOpts(txnsession.TransactionTimeout(10*time.Minute)))
		require.NoError(t, err)
		defer s.p.Close(ctx)
		require.NoError(t, s.p.Initialize(ctx))
		write(i, "first", 10)
	}

	require.NoError(t, c.Kill(victim))
	for _, s := range cases {
		end(s.p, s.commit) // the transaction can only complete without its markers
	}
	require.NoError(t, c.Restart(ctx, victim))

	for i, s := range cases {
		// HookRetry cannot tell, because it misses a repair whose response is lost.
		await(fmt.Sprint("the output marker of case ", i, " is repaired"), func() bool {
			stable, _ := admin.ListCommittedOffsets(ctx, output)
			o, ok := stable.Lookup(output, int32(i))
			return ok && o.Err == nil && o.Offset > 0
		})
		await(fmt.Sprint("the offsets marker of case ", i, " is repaired"), func() bool {
			attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
			defer cancel()
			req := kmsg.NewPtrOffsetFetchRequest()
			req.Group, req.RequireStable = s.group, true
			req.Topics = []kmsg.OffsetFetchRequestTopic{{Topic: input, Partitions: []int32{0}}}
			resp, err := req.RequestWith(attempt, cl)
			return err == nil && resp.ErrorCode == 0 && len(resp.Topics) == 1 && resp.Topics[0].Partitions[0].ErrorCode == 0
		})
		write(i, "second", 20)
		end(s.p, !s.commit)
		offsets, err := admin.FetchOffsets(ctx, s.group)
		require.NoError(t, err)
		require.Equal(t, map[bool]int64{true: 10, false: 20}[s.commit], offsets[input][0].At, "case %d", i)
	}
	recs, err := readback.Committed(ctx, c.Opts(), output)
	require.NoError(t, err)
	require.ElementsMatch(t, []string{"first0", "second1", "first2", "second3"}, testkit.Values(recs))
}

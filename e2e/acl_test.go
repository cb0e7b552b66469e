package e2e_test

import (
	"crypto/tls"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// The ACLs that a read-process-write loop needs, measured on Kafka 4.4.0:
//
//	WRITE on the transactional ID   InitProducerId, EndTxn, Produce, TxnOffsetCommit
//	WRITE on the topics written     Produce
//	READ  on the group              TxnOffsetCommit, and the consumer itself
//	READ  on the topics read        TxnOffsetCommit, and the consumer itself
//
// WRITE and READ each imply DESCRIBE, so FindCoordinator, DescribeTransactions and Metadata
// need nothing more. A committer needs only the first ACL.

// securedClient returns a client of a secured cluster's user. The network does the TLS
// itself, so that its log has the requests.
func (k *kit) securedClient(user string, opts ...kgo.Opt) *netclient.Client {
	k.Helper()
	like, err := kgo.NewClient(append(k.Kafka.UserOpts(user), kgo.DisableClientMetrics())...)
	require.NoError(k, err)
	defer like.Close()
	cfg, ok := like.OptValue(kgo.DialTLSConfig).(*tls.Config)
	require.True(k, ok)
	mechanisms, ok := like.OptValue(kgo.SASL).([]sasl.Mechanism)
	require.True(k, ok)
	k.NewNet(faultnet.WithTLS(cfg))
	return k.Client(append(opts, kgo.SASL(mechanisms...))...)
}

// acl allows one operation on one resource.
type acl struct {
	resource kmsg.ACLResourceType
	name     string
	op       kmsg.ACLOperation
}

func (r acl) describe() acl {
	r.op = kmsg.ACLOperationDescribe
	return r
}

// missing returns how an error names the ACL.
func (r acl) missing() string {
	kind := map[kmsg.ACLResourceType]string{
		kmsg.ACLResourceTypeTopic: "topic", kmsg.ACLResourceTypeGroup: "group", kmsg.ACLResourceTypeTransactionalId: "transactional ID",
	}[r.resource]
	if prefix, ok := strings.CutSuffix(r.name, "*"); ok {
		return fmt.Sprintf("missing %v ACL on the %ss with the prefix %q", r.op, kind, prefix)
	}
	return fmt.Sprintf("missing %v ACL on %s %q", r.op, kind, r.name)
}

// loop is a user of a secured cluster who reads the topic input in a group and
// writes to the kit's topic.
type loop struct {
	*kit
	user, input             string
	txn, write, group, read acl
}

func newLoop(t *testing.T) *loop {
	t.Helper()
	return newLoopOn(t, kafkatest.Secured())
}

func newLoopOn(t *testing.T, spec kafkatest.Spec) *loop {
	t.Helper()
	k := onKafka(t, spec, 1)
	l := &loop{kit: k, user: kafkatest.UniqueID(t), input: kafkatest.Topic(t, k.Kafka, 1)}
	l.txn = acl{kmsg.ACLResourceTypeTransactionalId, kafkatest.UniqueID(t), kmsg.ACLOperationWrite}
	l.write = acl{kmsg.ACLResourceTypeTopic, l.Topic, kmsg.ACLOperationWrite}
	l.group = acl{kmsg.ACLResourceTypeGroup, kafkatest.UniqueID(t), kmsg.ACLOperationRead}
	l.read = acl{kmsg.ACLResourceTypeTopic, l.input, kmsg.ACLOperationRead}
	require.NoError(t, k.Kafka.AddUser(k.Ctx(), l.user))
	return l
}

func (l *loop) allow(acls ...acl) {
	l.Helper()
	for _, r := range acls {
		require.NoError(l, l.Kafka.Allow(l.Ctx(), l.user, r.resource, r.name, r.op))
	}
}

func (l *loop) revoke(acls ...acl) {
	l.Helper()
	for _, r := range acls {
		require.NoError(l, l.Kafka.Revoke(l.Ctx(), l.user, r.resource, r.name, r.op))
	}
}

// consumer returns a member of the group, with the user's credentials.
func (l *loop) consumer() *kgo.Client {
	l.Helper()
	cl, err := kgo.NewClient(append(l.Kafka.UserOpts(l.user), kgo.SeedBrokers(l.Seeds...), kgo.ConsumerGroup(l.group.name),
		kgo.ConsumeTopics(l.input), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.DisableAutoCommit(),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.DisableClientMetrics())...)
	require.NoError(l, err)
	return cl
}

// feed writes to the input, as the super user.
func (l *loop) feed(values ...string) {
	l.Helper()
	cl := l.Kgo()
	for _, v := range values {
		require.NoError(l, cl.ProduceSync(l.Ctx(), &kgo.Record{Topic: l.input, Value: []byte(v)}).FirstErr())
	}
}

// offsets returns the offsets after so many records.
func (l *loop) offsets(read int64) map[string]map[int32]kgo.EpochOffset {
	return map[string]map[int32]kgo.EpochOffset{l.input: {0: {Epoch: -1, Offset: read}}}
}

// These four ACLs are enough to run the loop, both with a client created from options and
// with one that takes its credentials from the consuming kgo client.
func TestAUserWithTheRequiredACLs(t *testing.T) {
	t.Parallel()
	l := newLoop(t)
	l.allow(l.txn, l.write, l.group, l.read)
	cl := l.consumer()
	defer cl.CloseAllowingRebalance()
	fromClient, err := netclient.FromClient(cl)
	require.NoError(t, err)
	defer fromClient.Close()
	var want []string
	for _, nc := range []*netclient.Client{l.securedClient(l.user), fromClient} {
		s := l.Session(nc, l.txn.name)
		require.NoError(t, s.Initialize(l.Ctx()))
		p := l.producer(s)
		for _, v := range []string{"one", "two"} {
			l.feed(v)
			fs := cl.PollFetches(l.Ctx())
			require.NoError(t, fs.Err())
			require.NoError(t, s.Begin(l.Ctx()))
			read := map[string]map[int32]kgo.EpochOffset{l.input: {}}
			fs.EachRecord(func(r *kgo.Record) {
				p.Produce(l.Ctx(), record(0, string(r.Value)), nil)
				read[l.input][r.Partition] = kgo.EpochOffset{Epoch: r.LeaderEpoch, Offset: r.Offset + 1}
			})
			require.NoError(t, s.SendOffsets(l.Ctx(), read, txnsession.PolledBy(cl, nil).Group))
			require.NoError(t, s.Commit(l.Ctx()))
			want = append(want, v)
		}
		require.NoError(t, s.Close(l.Ctx()))
	}
	require.Equal(t, want, testkit.Values(l.Committed()))
	require.Equal(t, int64(len(want)), l.committedOffset())
}

// committedOffset returns what the group has committed, 0 if nothing.
func (l *loop) committedOffset() int64 {
	l.Helper()
	offset, err := readback.GroupOffset(l.Ctx(), l.Kgo(), l.group.name, l.input)
	require.NoError(l, err)
	return max(0, offset)
}

// One ACL is missing, with or without DESCRIBE in its place. The call returns the broker's
// error, and nothing is committed. Once the ACL is granted, the session continues.
func TestAUserMissingOneACL(t *testing.T) {
	t.Parallel()
	l := newLoop(t)
	nc := l.securedClient(l.user)
	l.allow(l.txn, l.write, l.group, l.read)
	read := int64(0)
	for _, c := range []struct {
		name    string
		missing acl
		err     *kerr.Error
		state   txnsession.State // after the rejection
	}{
		{"WRITE on the transactional ID", l.txn, kerr.TransactionalIDAuthorizationFailed, txnsession.StateUninitialized},
		{"WRITE on the topic", l.write, kerr.TopicAuthorizationFailed, txnsession.StateAbortableError},
		{"READ on the group", l.group, kerr.GroupAuthorizationFailed, txnsession.StateAbortableError},
		{"READ on the input", l.read, kerr.TopicAuthorizationFailed, txnsession.StateAbortableError},
	} {
		for _, describe := range []bool{false, true} {
			l.revoke(c.missing)
			if describe {
				l.allow(c.missing.describe())
			}
			before := testkit.Values(l.Committed())
			s := l.Session(nc, l.txn.name)
			p := l.producer(s)
			run := func(value string) error {
				if err := s.Begin(l.Ctx()); err != nil {
					return err
				}
				if err := p.ProduceSync(l.Ctx(), record(0, value)).FirstErr(); err != nil {
					return err
				}
				if err := s.SendOffsets(l.Ctx(), l.offsets(read+1), txnsession.Unfenced(l.group.name)); err != nil {
					return err
				}
				return s.Commit(l.Ctx())
			}
			err := s.Initialize(l.Ctx())
			if err == nil {
				err = run("not allowed")
			}
			require.ErrorIs(t, err, c.err, c.name)
			require.ErrorContains(t, err, "missing "+c.missing.op.String()+" ACL", c.name)
			require.ErrorContains(t, err, c.missing.name, c.name)
			var typed *txnsession.Error
			require.ErrorAs(t, err, &typed, c.name)
			require.Equal(t, c.state, s.State(), c.name)
			if c.state == txnsession.StateAbortableError {
				require.True(t, txnsession.IsAbortable(err), "%s: %v", c.name, err)
				err := s.Commit(l.Ctx())
				require.True(t, txnsession.IsNotCommitted(err), "%s: %v", c.name, err)
				require.ErrorIs(t, err, c.err, c.name)
				require.NoError(t, s.Abort(l.Ctx()), c.name)
			}
			require.Equal(t, before, testkit.Values(l.Committed()), c.name)
			require.Equal(t, read, l.committedOffset(), c.name)

			l.allow(c.missing)
			if c.state == txnsession.StateUninitialized {
				require.NoError(t, s.Initialize(l.Ctx()), c.name)
			}
			require.NoError(t, run(c.name))
			read++
			require.Equal(t, append(before, c.name), testkit.Values(l.Committed()), c.name)
			require.Equal(t, read, l.committedOffset(), c.name)
			l.revoke(c.missing.describe())
			require.NoError(t, s.Close(l.Ctx()))
		}
	}
}

package e2e_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

// tableUser is a user who counts records in a table.
type tableUser struct {
	*loop

	changelog string
	counts    *state.Table[int]
	log       testkit.Log
}

func newTableUser(t *testing.T) *tableUser {
	t.Helper()
	u := &tableUser{loop: newLoop(t)}
	u.txn.name, u.changelog = u.group.name+"/*", "log-"+u.input
	u.counts = state.NewTable(u.changelog, state.JSON[int]())
	return u
}

// newTableLoop returns a user with the ACLs of a loop, and a changelog on which the user has none.
func newTableLoop(t *testing.T) *tableUser {
	t.Helper()
	u := newTableUser(t)
	u.allow(u.group, u.read, u.txn)
	require.NoError(t, u.counts.CreateChangelog(u.Ctx(), u.securedClient(kafkatest.SuperUser), u.input))
	return u
}

func (u *tableUser) onChangelog(op kmsg.ACLOperation) acl {
	return acl{kmsg.ACLResourceTypeTopic, u.changelog, op}
}

// warnings counts the warnings about DESCRIBE_CONFIGS on the changelog.
func (u *tableUser) warnings() int64 {
	return int64(u.log.Count("WARN", "missing DESCRIBE_CONFIGS ACL", "="+u.changelog))
}

// countOne writes a record, and runs a new process until it has committed one or fails.
func (u *tableUser) countOne() error {
	u.Helper()
	require.NoError(u, u.Kgo().ProduceSync(u.Ctx(), &kgo.Record{Topic: u.input, Key: []byte("key")}).FirstErr())
	nc := u.securedClient(u.user, kgo.WithLogger(&u.log))
	defer nc.Close()
	l, err := txnloop.New(nc, txnloop.ConsumerGroup(u.group.name, []string{u.input}), txnloop.Each(func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		n, _, err := u.counts.Get(tx, r)
		if err != nil {
			return err
		}
		return u.counts.Set(tx, r, n+1)
	}), u.counts.Opt())
	require.NoError(u, err)
	ctx, cancel := context.WithCancel(u.Ctx())
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- l.Run(ctx) }()
	for l.Stats().Records == 0 {
		select {
		case err := <-ended:
			require.NoError(u, ctx.Err(), "%+v", l.Status())
			return err
		case <-time.After(20 * time.Millisecond):
		}
	}
	cancel()
	return <-ended
}

// The second process restores what the first has committed.
func TestATableNeedsOnlyTheDocumentedACLs(t *testing.T) {
	t.Parallel()
	u := newTableLoop(t)
	u.allow(u.onChangelog(kmsg.ACLOperationRead), u.onChangelog(kmsg.ACLOperationWrite))
	for runs := range int64(2) {
		require.NoError(t, u.countOne())
		require.Equal(t, runs+1, u.warnings(), "each process warns once")
	}
	u.allow(u.onChangelog(kmsg.ACLOperationDescribeConfigs))
	require.NoError(t, u.countOne())
	require.EqualValues(t, 2, u.warnings())

	logged, err := readback.Committed(u.Ctx(), u.Kafka.Opts(), u.changelog)
	require.NoError(t, err)
	require.Equal(t, []string{"1", "2", "3"}, testkit.Values(logged))
}

func TestAMissingACLOnTheChangelogFailsRunBeforeItJoins(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		granted []kmsg.ACLOperation
		named   kmsg.ACLOperation
	}{
		"READ":  {[]kmsg.ACLOperation{kmsg.ACLOperationWrite}, kmsg.ACLOperationRead},
		"WRITE": {[]kmsg.ACLOperation{kmsg.ACLOperationRead}, kmsg.ACLOperationWrite},
		"both":  {nil, kmsg.ACLOperationRead},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := newTableLoop(t)
			for _, op := range c.granted {
				u.allow(u.onChangelog(op))
			}
			err := u.countOne()
			require.ErrorIs(t, err, kerr.TopicAuthorizationFailed)
			require.ErrorContains(t, err, u.onChangelog(c.named).missing())
			require.Positive(t, u.Requests(kmsg.Metadata))
			for _, key := range []kmsg.Key{kmsg.JoinGroup, kmsg.ConsumerGroupHeartbeat, kmsg.InitProducerID, kmsg.Produce, kmsg.OffsetCommit, kmsg.TxnOffsetCommit} {
				require.Zero(t, u.Requests(key), key.Name())
			}
		})
	}
}

func TestCreateChangelogNeedsTheDocumentedACLs(t *testing.T) {
	t.Parallel()
	u := newTableUser(t)
	nc := u.securedClient(u.user)
	create := func() error { return u.counts.CreateChangelog(u.Ctx(), nc, u.input) }
	u.allow(u.onChangelog(kmsg.ACLOperationDescribe))
	for _, missing := range []acl{u.read.describe(), u.onChangelog(kmsg.ACLOperationCreate)} {
		require.ErrorContains(t, create(), missing.missing())
		u.allow(missing)
	}
	require.NoError(t, create())
	u.revoke(u.onChangelog(kmsg.ACLOperationCreate))
	require.NoError(t, create(), "an existing topic needs no CREATE")
}

package txnsession_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// The users of an outage's cluster.
const (
	superuser  = "admin"      // may send WriteTxnMarkers
	reader     = "reader"     // also has READ on the output, for DescribeProducers
	documented = "documented" // has only the ACLs in docs/security.md
)

// Most tests run two transactions. The first writes "first" and offset 10, and loses its markers. The second
// writes "second" and offset 20. These constants say how the first one ends.
const (
	firstCommits = true
	firstAborts  = false
)

// outage is a cluster that loses markers. Transactions write to partition 0 of "out", and commit
// offsets of "in" for group "g".
type outage struct {
	*testing.T
	cluster *txntest.Cluster
	admin   *kgo.Client
	user    string
	tv2     bool
	repairs atomic.Int64
}

// eachOutage runs a test in a bubble for the given users, or for all, and for both transaction versions.
func eachOutage(t *testing.T, test func(*outage), users ...string) {
	t.Helper()
	if len(users) == 0 {
		users = []string{superuser, reader, documented}
	}
	for _, user := range users {
		for _, version := range []int16{2, 0} {
			t.Run(fmt.Sprintf("%s/TV%d", user, version), func(t *testing.T) { inOutage(t, outageSetup{user: user, txnVersion: version}, test) })
		}
	}
}

// outageSetup describes the cluster of an outage, and who connects to it.
type outageSetup struct {
	user       string // superuser, reader or documented
	txnVersion int16  // the cluster's transaction.version
	brokers    int    // 0 means one
}

// inOutage runs a test in a bubble with a new cluster, which is healthy until the test takes a part offline.
func inOutage(t *testing.T, setup outageSetup, test func(*outage)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		allow := func(kind kmsg.ACLResourceType, prefix string, op kmsg.ACLOperation) kfake.ACL {
			return kfake.ACL{Resource: kind, Name: prefix, Pattern: kmsg.ACLResourcePatternTypePrefixed, Operation: op, Allow: true}
		}
		acls := []kfake.ACL{
			allow(kmsg.ACLResourceTypeTransactionalId, "g/", kmsg.ACLOperationWrite),
			allow(kmsg.ACLResourceTypeGroup, "g", kmsg.ACLOperationRead),
			allow(kmsg.ACLResourceTypeTopic, "in", kmsg.ACLOperationRead),
			allow(kmsg.ACLResourceTypeTopic, "out", kmsg.ACLOperationWrite),
			allow(kmsg.ACLResourceTypeTopic, "claims", kmsg.ACLOperationRead),
			allow(kmsg.ACLResourceTypeTopic, "claims", kmsg.ACLOperationWrite),
		}
		o := &outage{T: t, user: setup.user, tv2: setup.txnVersion == 2}
		o.cluster = txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(max(1, setup.brokers)), txntest.TransactionVersion(setup.txnVersion),
			txntest.SeedTopics(2, "out"), txntest.SeedTopics(1, "in"), txntest.Superuser("PLAIN", superuser, "p"),
			txntest.KfakeOpts(kfake.EnableACLs(), kfake.User("PLAIN", documented, "p", acls...),
				kfake.User("PLAIN", reader, "p", append(slices.Clip(acls), allow(kmsg.ACLResourceTypeTopic, "out", kmsg.ACLOperationRead))...)))
		var err error
		o.admin, err = kgo.NewClient(o.cluster.Opts()...)
		require.NoError(t, err)
		t.Cleanup(o.admin.Close)
		test(o)
	})
}

// OnRetry counts the markers that were written again.
func (o *outage) OnRetry(r netclient.Retry) {
	if errors.Is(r.Err, txnsession.ErrLostMarker) {
		o.repairs.Add(1)
	}
}

// process returns a new netclient of the user.
func (o *outage) process(opts ...kgo.Opt) *netclient.Client {
	o.Helper()
	nc, err := netclient.New(append(opts, kgo.SeedBrokers(o.cluster.ListenAddrs()...), kgo.Dialer(testkit.DialerOf(o.T, o.cluster.Opts())),
		kgo.SASL(plain.Auth{User: o.user, Pass: "p"}.AsMechanism()), netclient.WithHooks(o))...)
	require.NoError(o, err)
	o.Cleanup(nc.Close)
	return nc
}

func (o *outage) ctx() context.Context {
	ctx, cancel := context.WithTimeout(o.Context(), 5*time.Minute)
	o.Cleanup(cancel)
	return ctx
}

// producer returns an initialized producer in a new process.
func (o *outage) producer() *producer.Producer { o.Helper(); return o.producerOf(o.process(), "g/id") }

func (o *outage) producerOf(nc *netclient.Client, id string) *producer.Producer {
	o.Helper()
	p, err := producer.NewTransactional(nc, id, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(o, err)
	o.Cleanup(func() { _ = p.Close(context.Background()) })
	require.NoError(o, p.Initialize(o.ctx()))
	return p
}

// kill stops a producer's process without a further request.
func kill(p *producer.Producer) { p.TransactionSession().Client().Close() }

// work writes a record and an offset in the open transaction.
func (o *outage) work(p *producer.Producer, value string, offset int64) error {
	if err := p.ProduceSync(o.ctx(), &kgo.Record{Topic: "out", Value: []byte(value)}).FirstErr(); err != nil {
		return err
	}
	return p.SendOffsets(o.ctx(), map[string]map[int32]kgo.EpochOffset{"in": {0: {Epoch: -1, Offset: offset}}}, txnsession.Unfenced("g"))
}

// begin opens a transaction with work. Like an application, it starts over after ErrLostMarker.
func (o *outage) begin(p *producer.Producer, value string, offset int64) {
	o.Helper()
	for range 3 {
		require.NoError(o, p.Begin(o.ctx()))
		err := o.work(p, value, offset)
		if err == nil {
			return
		}
		require.ErrorIs(o, err, txnsession.ErrLostMarker)
		require.True(o, txnsession.IsAbortable(p.TransactionSession().Err()), "%v", err)
		require.NoError(o, p.Abort(o.ctx()))
	}
	o.Fatal("Begin does not repair the marker")
}

func (o *outage) commit(p *producer.Producer) {
	o.Helper()
	require.NoError(o, p.Commit(o.ctx()))
}

func (o *outage) abort(p *producer.Producer) {
	o.Helper()
	require.NoError(o, p.Abort(o.ctx()))
}

func (o *outage) end(p *producer.Producer, commit bool) {
	o.Helper()
	if commit {
		o.commit(p)
	} else {
		o.abort(p)
	}
}

// takeOffline takes the output partition and the group offline. A transaction that ends meanwhile loses its markers.
func (o *outage) takeOffline() (restore func()) {
	o.Helper()
	restoreTopic := o.takeTopicOffline("out")
	restoreGroup := o.cluster.TakeGroupOffline("g")
	return func() {
		restoreTopic()
		restoreGroup()
	}
}

// takeTopicOffline leaves partition 0 of a topic without a leader.
func (o *outage) takeTopicOffline(topic string) (restore func()) {
	o.Helper()
	restore, err := o.cluster.TakeOffline(topic, 0)
	require.NoError(o, err)
	return restore
}

// takeTopicOfflineAndBack gives partition 0 of a topic a leader epoch that shows a past outage.
func (o *outage) takeTopicOfflineAndBack(topic string) {
	o.Helper()
	restore := o.takeTopicOffline(topic)
	restore()
}

// loseMarkers runs a transaction that writes "first" and offset 10, and loses both markers. The partition and the
// group are online again when it returns.
func (o *outage) loseMarkers(p *producer.Producer, commit bool) {
	o.Helper()
	restore := o.loseMarkersAndStayOffline(p, commit)
	restore()
}

// loseMarkersAndStayOffline is loseMarkers, except that the outage lasts until the test calls restore.
func (o *outage) loseMarkersAndStayOffline(p *producer.Producer, commit bool) (restore func()) {
	o.Helper()
	o.begin(p, "first", 10)
	restore = o.takeOffline()
	o.end(p, commit)
	return restore
}

// disconnect breaks all connections, as the restart of a broker does.
func (o *outage) disconnect() { o.Helper(); require.NoError(o, o.cluster.RestartNode(0)) }

func (o *outage) visible() []string {
	o.Helper()
	recs, err := o.cluster.ReadCommitted(o.ctx(), "out")
	require.NoError(o, err)
	return testkit.Values(recs)
}

// pending reports whether a transaction is open in the output, or has offsets of the group.
func (o *outage) pending() bool {
	o.Helper()
	adm := kadm.NewClient(o.admin)
	stable, err := adm.ListCommittedOffsets(o.ctx(), "out")
	require.NoError(o, err)
	ends, err := adm.ListEndOffsets(o.ctx(), "out")
	require.NoError(o, err)
	_, isStable := o.offset()
	return stable["out"][0].Offset != ends["out"][0].Offset || !isStable
}

func (o *outage) offset() (offset int64, stable bool) {
	o.Helper()
	ctx, cancel := context.WithTimeout(o.ctx(), time.Second)
	defer cancel()
	offsets, err := kadm.NewClient(o.admin).FetchOffsets(kadm.RequireStable(ctx), "g")
	at, has := offsets.Lookup("in", 0)
	if !has {
		at.At = -1
	}
	return at.At, at.Err == nil && ctx.Err() == nil && (err == nil || !errors.Is(err, kerr.UnstableOffsetCommit))
}

// requireSettled checks that nothing is open, and what consumers see.
func (o *outage) requireSettled(offset int64, values ...string) {
	o.Helper()
	require.False(o, o.pending(), "a transaction is still open")
	require.ElementsMatch(o, values, o.visible())
	got, _ := o.offset()
	require.Equal(o, offset, got)
}

// requireFirst is requireSettled if only the transaction of loseMarkers can have been committed.
func (o *outage) requireFirst(committed bool) {
	o.Helper()
	if committed {
		o.requireSettled(10, "first")
	} else {
		o.requireSettled(-1)
	}
}

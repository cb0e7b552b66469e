package txnsession_test

import (
	"context"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/readback"
)

// bench is the cluster of a cell of the fault table. Cells share a real Kafka, each with a topic,
// IDs, a network and clients of its own. They cannot share an embedded cluster, because each runs
// in its own bubble of testing/synctest: see forCell.
type bench struct {
	seeds      []string
	txnVersion int16 // the transaction.version by which sessions must act: 2 or 0
	opts       []kgo.Opt
	capped     bool              // the cluster has TV2, and opts keep the sessions from using it
	dial       faultnet.DialFunc // reaches an embedded cluster
	real       bool              // an Apache Kafka
	before30   bool              // it has no DescribeTransactions
	node       int32
	raw        *kgo.Client // not on the networks of the cells

	mu     sync.Mutex
	claims map[string]claim // by topic
}

// claim is what the sessions of a cell have reported as committed.
type claim struct {
	cell    string
	values  []string
	group   string
	offset  int64 // -1: none committed
	decided bool  // the cell has not failed
}

// fakeBench describes an embedded cluster with the given transaction version.
func fakeBench(txnVersion int16) *bench { return &bench{txnVersion: txnVersion} }

// cappedBench describes an embedded TV2 cluster for clients whose MaxVersions force the
// pre-TV2 protocol.
func cappedBench(caps kgo.Opt) *bench { return &bench{opts: []kgo.Opt{caps}, capped: true} }

func benchOn(t *testing.T, seeds []string, txnVersion int16) *bench {
	t.Helper()
	b := &bench{seeds: seeds, txnVersion: txnVersion}
	b.connect(t)
	return b
}

// forCell runs a test on b if that is a real Kafka. Otherwise it starts the cluster that b
// describes in a bubble, runs the test there, and verifies its claim.
func (b *bench) forCell(t *testing.T, test func(*testing.T, *bench)) {
	t.Helper()
	if b.real {
		test(t, b)
		return
	}
	synctest.Test(t, func(t *testing.T) {
		c, dial := kfakeInMemory(t)
		own := &bench{seeds: c.ListenAddrs(), txnVersion: b.txnVersion, opts: b.opts, dial: dial}
		own.connect(t)
		if b.txnVersion < 2 && !b.capped {
			setTransactionVersion(t, own.raw, 0)
		}
		test(t, own)
		own.verify(t)
	})
}

func (b *bench) connect(t *testing.T) {
	t.Helper()
	b.claims = make(map[string]claim)
	raw, err := kgo.NewClient(append(b.directOpts(), kgo.DisableClientMetrics(), kgo.MetadataMinAge(10*time.Millisecond))...)
	require.NoError(t, err)
	b.raw = raw
	t.Cleanup(raw.Close)
	meta, err := kmsg.NewPtrMetadataRequest().RequestWith(t.Context(), raw)
	require.NoError(t, err)
	require.Len(t, meta.Brokers, 1)
	b.node = meta.Brokers[0].NodeID
}

// directOpts returns the options of a client that bypasses the networks of the cells.
func (b *bench) directOpts() []kgo.Opt {
	if b.dial == nil {
		return []kgo.Opt{kgo.SeedBrokers(b.seeds...)}
	}
	return []kgo.Opt{kgo.SeedBrokers(b.seeds...), kgo.Dialer(b.dial)}
}

// network returns a new network to the cluster.
func (b *bench) network() *faultnet.Net {
	if b.dial == nil {
		return faultnet.New()
	}
	return faultnet.New(faultnet.WithDialer(b.dial))
}

// topic makes a topic and waits until the cluster has its leaders.
func (b *bench) topic(t *testing.T, name string) {
	t.Helper()
	req := kmsg.NewPtrCreateTopicsRequest()
	req.TimeoutMillis = 10_000
	rt := kmsg.NewCreateTopicsRequestTopic()
	rt.Topic, rt.NumPartitions, rt.ReplicationFactor = name, 2, 1
	req.Topics = append(req.Topics, rt)
	ctx := tableContext(t)
	resp, err := req.RequestWith(ctx, b.raw)
	require.NoError(t, err)
	require.Zero(t, resp.Topics[0].ErrorCode)
	if !b.real {
		return
	}
	require.Eventually(t, func() bool {
		meta := kmsg.NewPtrMetadataRequest()
		mt := kmsg.NewMetadataRequestTopic()
		mt.Topic = kmsg.StringPtr(name)
		meta.Topics = append(meta.Topics, mt)
		resp, err := meta.RequestWith(ctx, b.raw)
		return err == nil && resp.Topics[0].ErrorCode == 0 && len(resp.Topics[0].Partitions) == 2 &&
			resp.Topics[0].Partitions[0].Leader == b.node && resp.Topics[0].Partitions[1].Leader == b.node
	}, 20*time.Second, 5*time.Millisecond, "the broker leads the partitions of the new topic")
}

func (b *bench) claim(topic string, c claim) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.claims[topic] = c
}

// verify compares every claim with the records and offsets that read_committed consumers
// see.
func (b *bench) verify(t *testing.T) {
	t.Helper()
	if len(b.claims) == 0 {
		return // no cell has run on b
	}
	records, err := readback.CommittedByTopic(tableContext(t), b.directOpts(), slices.Collect(maps.Keys(b.claims))...)
	require.NoError(t, err)
	for name, c := range b.claims {
		if !c.decided {
			continue // the cell has failed already
		}
		require.Equal(t, c.values, testkit.Values(records[name]), "what a reader of %s sees", c.cell)
		require.Equal(t, c.offset, b.committedOffset(t, c.group, name), "the offset of the group of %s", c.cell)
	}
}

// committedOffset returns the group's offset of partition 0, -1 for none.
func (b *bench) committedOffset(t *testing.T, group, topic string) int64 {
	t.Helper()
	offset, err := readback.GroupOffset(tableContext(t), b.raw, group, topic)
	require.NoError(t, err)
	return offset
}

// tableContext bounds what a cell waits for when nothing is meant to end it.
func tableContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

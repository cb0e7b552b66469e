package writer_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/txn/writer"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var bg = context.Background()

// rig is a writer whose session, metadata and brokers are fakes.
type rig struct {
	t       *testing.T
	session *fakeSession
	cluster *fakeCluster
	brokers *fakeBrokers
	w       *writer.Writer
	src     *writer.Source
}

type option func(*rig, *writer.Options)

func smallBatches(_ *rig, o *writer.Options) { o.BatchMaxBytes = func(string) int32 { return 512 } }

// newRig has a topic "t" with three partitions, led by nodes 1, 2 and 1. Records say
// their partition themselves.
func newRig(t *testing.T, options ...option) *rig {
	r := &rig{t: t, session: newFakeSession(), cluster: newFakeCluster()}
	r.cluster.set("t", 1, 1, 2, 1)
	r.brokers = newFakeBrokers(r.cluster)
	o := writer.DefaultOptions()
	o.Compressor, o.Codecs = nil, nil
	for _, set := range options {
		set(r, &o)
	}
	r.w = writer.NewWith(r.session, r.cluster, r.brokers, o)
	r.src = r.w.Source(writer.SourceOptions{Partitioner: kgo.ManualPartitioner()})
	t.Cleanup(func() { require.NoError(t, r.brokers.broken()) })
	return r
}

// each runs a test for each case, in a bubble of its own.
func each[T any](t *testing.T, cases map[string]T, test func(t *testing.T, tc T)) {
	t.Helper()
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, tc) }) })
	}
}

func (r *rig) begin() *fakeTxn { return r.session.begin() }

// commit commits the transaction, which must succeed.
func (r *rig) commit() {
	r.t.Helper()
	require.NoError(r.t, r.session.commit(bg))
}

// abort aborts the transaction, which must succeed.
func (r *rig) abort() {
	r.t.Helper()
	require.NoError(r.t, r.session.abort(bg))
}

func rec(partition int32, value string) *kgo.Record {
	return &kgo.Record{Topic: "t", Partition: partition, Value: []byte(value)}
}

// promised has what promises were called with.
type promised struct {
	r       *rig
	mu      sync.Mutex
	records []*kgo.Record
	errs    []error
}

// produce produces records to a partition of topic "t".
func (r *rig) produce(partition int32, values ...string) *promised {
	return (&promised{r: r}).produce(partition, values...)
}

// produce produces more records with the same promise.
func (p *promised) produce(partition int32, values ...string) *promised {
	for _, v := range values {
		p.r.src.Produce(bg, rec(partition, v), p.promise, true)
	}
	return p
}

func (p *promised) promise(r *kgo.Record, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.records = append(p.records, r)
	p.errs = append(p.errs, err)
}

func (p *promised) len() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.errs)
}

func (p *promised) values() (values []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, r := range p.records {
		values = append(values, string(r.Value))
	}
	return values
}

// require asserts that n promises ran, each with the error target.
func (p *promised) require(n int, target error) {
	p.r.t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	require.Len(p.r.t, p.errs, n)
	for i, err := range p.errs {
		if target == nil {
			require.NoError(p.r.t, err, "record %d", i)
			continue
		}
		require.ErrorIs(p.r.t, err, target, "record %d", i)
	}
}

func numbered(prefix string, n int) []string {
	out := make([]string, n)
	for i := range out {
		out[i] = fmt.Sprintf("%s%d", prefix, i)
	}
	return out
}

func newRand(seed uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, 0)) }

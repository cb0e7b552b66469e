package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txnloop"
)

// processor is a user who runs a loop or sink. It copies records to the kit's topic, and dead-letters
// those that begin with "bad".
type processor struct {
	*loop
	processorKind

	letters, claims string
	fed             []string
}

type processorKind struct {
	isShare, isSink, isAtLeastOnce bool
	opts                           []kgo.Opt
}

func newProcessor(t *testing.T, kind processorKind) *processor {
	t.Helper()
	if kind.isShare {
		kafkatest.Needs(t, kafkatest.GroupLimits)
	}
	p := &processor{loop: newLoop(t), processorKind: kind}
	p.letters, p.claims = kafkatest.Topic(t, p.Kafka, 1), "claims-"+p.input
	p.txn.name = p.group.name + "/*"
	if kind.isSink {
		p.txn.name = p.group.name + "-0"
	}
	admin := p.securedClient(kafkatest.SuperUser)
	settings := map[string]string{"consumer.heartbeat.interval.ms": "500", "consumer.session.timeout.ms": "6000"}
	if kind.isShare {
		settings = map[string]string{
			"share.heartbeat.interval.ms": "500", "share.session.timeout.ms": "6000",
			"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed", "share.delivery.count.limit": "10",
		}
		require.NoError(t, shareconsumer.CreateClaimLog(p.Ctx(), admin, p.claims, nil))
	}
	require.NoError(t, shareconsumer.SetGroupConfig(p.Ctx(), admin, p.group.name, settings))
	return p
}

// required returns the ACLs that docs/security.md requires, and none that it calls optional.
func (p *processor) required() []acl {
	acls := []acl{p.group, p.read, {kmsg.ACLResourceTypeTopic, p.letters, kmsg.ACLOperationWrite}}
	if !p.isAtLeastOnce {
		acls = append(acls, p.txn)
	}
	if p.isShare {
		acls = append(acls, acl{kmsg.ACLResourceTypeTopic, p.claims, kmsg.ACLOperationRead}, acl{kmsg.ACLResourceTypeTopic, p.claims, kmsg.ACLOperationWrite})
	}
	return append(acls, p.write)
}

// feedBoth writes a record for the output and one for the dead-letter topic.
func (p *processor) feedBoth() {
	values := []string{fmt.Sprint("good", len(p.fed)), fmt.Sprint("bad", len(p.fed))}
	p.feed(values...)
	p.fed = append(p.fed, values...)
}

var errBadRecord = errors.New("a bad record")

func isBad(r *kgo.Record) bool { return strings.HasPrefix(string(r.Value), "bad") }

func (p *processor) handle(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	if isBad(r) {
		tx.Reject(r, errBadRecord)
	} else {
		tx.Produce(ctx, &kgo.Record{Topic: p.Topic, Value: r.Value}, nil)
	}
	return nil
}

type copyTask struct {
	to string
	tc sharesink.TaskContext
}

func (t *copyTask) Start(_ context.Context, tc sharesink.TaskContext) error {
	t.tc = tc
	return nil
}

func (*copyTask) Stop(context.Context) error { return nil }

func (t *copyTask) Put(ctx context.Context, recs []*shareconsumer.Record) error {
	failed := make(sharesink.RecordErrors)
	for _, r := range recs {
		if isBad(r.Record) {
			failed[r] = errBadRecord
		} else {
			t.tc.Produce(ctx, &kgo.Record{Topic: t.to, Value: r.Value}, nil)
		}
	}
	return failed
}

// processRun is a run of a processor, with a network of its own.
type processRun struct {
	nc     *netclient.Client
	net    *faultnet.Net
	cancel context.CancelFunc
	done   chan struct{}
	err    error

	mu       sync.Mutex
	failures []error
}

// OnSinkFailure implements sharesink.HookFailure.
func (r *processRun) OnSinkFailure(f sharesink.Failure) { r.note(f.Err) }

// OnLoopFailure implements txnloop.HookFailure.
func (r *processRun) OnLoopFailure(f txnloop.Failure) { r.note(f.Err) }

func (r *processRun) note(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failures = append(r.failures, err)
}

func (r *processRun) reported() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return errors.Join(r.failures...)
}

func (r *processRun) stop() error {
	r.cancel()
	<-r.done
	return r.err
}

// start begins a run whose transactions outlast the test unless somebody aborts them.
func (p *processor) start(faults ...faultnet.Fault) (*processRun, []*faultnet.Injection) {
	p.Helper()
	r := &processRun{done: make(chan struct{})}
	nc := p.securedClient(p.user, netclient.WithHooks(r))
	r.nc, r.net = nc, p.Net
	var injected []*faultnet.Injection
	for _, f := range faults {
		injected = append(injected, r.net.Inject(f))
	}
	run := p.newLoop
	if p.isSink {
		run = p.newSink
	}
	runner := run(nc)
	ctx, cancel := context.WithCancel(p.Ctx())
	r.cancel = cancel
	go func() {
		defer close(r.done)
		defer nc.Close()
		r.err = runner(ctx)
	}()
	p.Cleanup(func() { _ = r.stop() })
	return r, injected
}

func (p *processor) newLoop(nc *netclient.Client) func(context.Context) error {
	in := txnloop.ConsumerGroup(p.group.name, []string{p.input}, append([]kgo.Opt{kgo.SessionTimeout(6 * time.Second)}, p.opts...)...)
	if p.isShare {
		in = txnloop.ShareGroup(p.group.name, []string{p.input}, shareconsumer.ClaimLog(p.claims))
	}
	l, err := txnloop.New(nc, in, txnloop.Each(p.handle), txnloop.DeadLetters(p.letters), txnloop.HandlerTimeout(5*time.Minute))
	require.NoError(p, err)
	return l.Run
}

func (p *processor) newSink(nc *netclient.Client) func(context.Context) error {
	cfg := sharesink.Config{Group: p.group.name, Topics: []string{p.input}, DeadLetterTopic: p.letters, ClaimLog: p.claims, CommitInterval: 100 * time.Millisecond}
	if !p.isAtLeastOnce {
		cfg.Mode, cfg.TransactionalIDPrefix, cfg.TransactionTimeout = sharesink.ExactlyOnce, p.group.name, 5*time.Minute
	}
	w, err := sharesink.New(nc, cfg, func() sharesink.Task { return &copyTask{to: p.Topic} })
	require.NoError(p, err)
	return w.Run
}

// failsWithout checks that a run names the missing ACL. In a share group it must not have fetched,
// unless the ACL is on the output, which only the handler knows.
func (p *processor) failsWithout(missing acl, hasDescribe bool) {
	p.Helper()
	r, _ := p.start()
	// A sink waits for a partition that it cannot read. A loop waits for its output, and so does a sink
	// in its second run, whose records are redelivered.
	if p.isSink && missing == p.read && hasDescribe || missing == p.write && (!p.isSink || hasDescribe) {
		require.Eventually(p, func() bool { return strings.Contains(fmt.Sprint(r.reported()), missing.missing()) }, 2*time.Minute, 20*time.Millisecond)
		require.NoError(p, r.stop())
		return
	}
	<-r.done
	p.Log(r.err)
	require.ErrorContains(p, r.err, "_AUTHORIZATION_FAILED", missing)
	if p.isSink && missing == p.txn {
		require.ErrorContains(p, r.err, "missing WRITE ACL on")
		require.ErrorContains(p, r.err, missing.name)
	} else {
		require.ErrorContains(p, r.err, missing.missing())
	}
	require.NotContains(p, r.err.Error(), "DESCRIBE")
	if missing != p.write {
		require.Zero(p, r.net.Requests(int16(kmsg.ShareFetch)), missing)
	}
}

// results returns the values in the output and the dead-letter topic.
func (p *processor) results() []string {
	letters, err := readback.Visible(p.Ctx(), p.Kafka.Opts(), p.letters)
	require.NoError(p, err)
	values := slices.Sorted(slices.Values(testkit.Values(append(letters, p.Visible()...))))
	if p.isAtLeastOnce {
		return slices.Compact(values)
	}
	return values
}

// Each required ACL is removed in turn, with and without DESCRIBE in its place. Then the required
// ones alone suffice to take over from a killed process, and the failed runs have lost nothing.
func TestLoopsAndSinksNeedTheDocumentedACLs(t *testing.T) {
	t.Parallel()
	for name, kind := range map[string]processorKind{
		"loop on a classic group": {},
		"loop on a KIP-848 group": {opts: []kgo.Opt{kgo.ServerSideBalancer()}},
		"loop on a share group":   {isShare: true},
		"exactly-once sink":       {isShare: true, isSink: true},
		"at-least-once sink":      {isShare: true, isSink: true, isAtLeastOnce: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newProcessor(t, kind)
			p.allow(p.required()...)
			if p.isShare { // TestNewShareGroupNeedsTheDocumentedACLs removes it
				p.allow(acl{kmsg.ACLResourceTypeGroup, p.group.name, kmsg.ACLOperationDescribeConfigs})
			}
			for _, missing := range p.required() {
				p.revoke(missing)
				p.feedBoth()
				p.failsWithout(missing, false)
				p.allow(missing.describe())
				p.feedBoth()
				p.failsWithout(missing, true)
				p.revoke(missing.describe())
				p.allow(missing)
			}

			if !p.isAtLeastOnce {
				killed, commit := p.start(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.CutBefore})
				require.NoError(t, commit[0].WaitHits(p.Ctx(), 1))
				killed.net.DownAll()
				killed.cancel()
				killed.nc.Close()
			}
			successor, _ := p.start()
			for ctx := p.Ctx(); len(p.results()) < len(p.fed); {
				select {
				case <-successor.done:
					require.FailNow(t, "the successor has ended", "%v", successor.err)
				case <-ctx.Done():
					require.FailNow(t, "records are missing", "%q", p.results())
				case <-time.After(500 * time.Millisecond):
				}
			}
			require.NoError(t, successor.stop())
			require.ElementsMatch(t, p.fed, p.results())
		})
	}
}

func TestSetupCallsNeedTheDocumentedACLs(t *testing.T) {
	t.Parallel()
	kafkatest.Needs(t, kafkatest.ShareGroups)
	l := newLoop(t)
	nc := l.securedClient(l.user)
	on := func(op kmsg.ACLOperation, topic string) acl { return acl{kmsg.ACLResourceTypeTopic, topic, op} }
	needs := func(call func() error, acls ...acl) {
		t.Helper()
		for _, missing := range acls {
			require.ErrorContains(t, call(), missing.missing())
			l.allow(missing)
		}
		require.NoError(t, call())
	}
	needs(func() error {
		return shareconsumer.SetGroupConfig(l.Ctx(), nc, l.group.name, map[string]string{"share.auto.offset.reset": "earliest"})
	}, acl{kmsg.ACLResourceTypeGroup, l.group.name, kmsg.ACLOperationAlterConfigs})

	log, unwritable := "claims-"+l.input, "unwritable-"+l.input
	create := func(topic string) error { return shareconsumer.CreateClaimLog(l.Ctx(), nc, topic, nil) }
	l.allow(on(kmsg.ACLOperationCreate, unwritable), on(kmsg.ACLOperationWrite, log))
	require.ErrorContains(t, create(unwritable), on(kmsg.ACLOperationWrite, unwritable).missing())
	needs(func() error { return create(log) }, on(kmsg.ACLOperationCreate, log))

	l.revoke(on(kmsg.ACLOperationCreate, log), on(kmsg.ACLOperationWrite, log))
	needs(func() error {
		_, err := shareconsumer.BumpGeneration(l.Ctx(), nc, log, l.group.name)
		return err
	}, on(kmsg.ACLOperationRead, log), on(kmsg.ACLOperationWrite, log))
	require.NoError(t, create(log), "an existing topic needs no CREATE")
}

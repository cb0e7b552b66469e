package txnsession_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txnsession"
)

var bothBalancers = kgo.Balancers(kgo.CooperativeStickyBalancer(), kgo.RangeBalancer())

// processor is the documented loop. It counts how often each value was committed.
type processor struct {
	k    *kit
	cl   *kgo.Client
	s    *txnsession.Session
	done map[string]int
}

type batch struct {
	txnsession.Polled
	values []string
}

func (k *kit) processor(id string, done map[string]int, opts ...kgo.Opt) *processor {
	k.Helper()
	opts = append([]kgo.Opt{kgo.ConsumerGroup(k.mark + "g"), kgo.FetchMaxWait(50 * time.Millisecond)}, opts...)
	return &processor{k, k.member(opts...), k.ready(id), done}
}

// poll returns n batches of one record.
func (p *processor) poll(n int) (batches []batch) {
	p.k.Helper()
	for len(batches) < n {
		f := p.cl.PollRecords(p.k.Ctx(), 1)
		require.NoError(p.k, f.Err())
		for _, r := range f.Records() {
			batches = append(batches, batch{txnsession.PolledBy(p.cl, f), []string{string(r.Value)}})
		}
	}
	return batches
}

// commit commits batches in one transaction, or aborts and rewinds them.
func (p *processor) commit(batches ...batch) error {
	k := p.k
	k.Helper()
	require.NoError(k, p.s.Begin(k.Ctx()))
	for _, b := range batches {
		if err := p.s.SendOffsets(k.Ctx(), b.Offsets, b.Group); err != nil {
			require.True(k, txnsession.IsAbortable(err), "%v", err)
			require.NoError(k, p.s.Abort(k.Ctx()))
			for _, b := range slices.Backward(batches) {
				b.Rewind()
			}
			return err
		}
	}
	require.NoError(k, p.s.Commit(k.Ctx()))
	for _, b := range batches {
		for _, v := range b.values {
			p.done[v]++
		}
	}
	return nil
}

// process commits n records.
func (p *processor) process(n int) {
	p.k.Helper()
	for ctx := p.k.Ctx(); n > 0; {
		require.NoError(p.k, ctx.Err())
		if p.commit(p.poll(1)...) == nil {
			n--
		} else {
			p.k.tick()
		}
	}
}

// finish processes all partitions to their end, and asserts that each of the values that
// fill wrote was committed once.
func (p *processor) finish(filled ...string) {
	p.k.Helper()
	p.k.fill("last")
	for p.done["last 0"]*p.done["last 1"]*p.done["last 2"]*p.done["last 3"] == 0 {
		p.process(1)
	}
	want := make(map[string]int)
	for _, value := range append(filled, "last") {
		for _, part := range "0123" {
			want[value+" "+string(part)] = 1
		}
	}
	require.Equal(p.k, want, p.done)
}

// fallBackToEager returns a member that has joined an eager generation, and keeps its
// positions until sync is released. Two of its partitions belong to the other member.
func fallBackToEager(k *kit) (mixed, eager *processor, sync *faultnet.Injection) {
	done := make(map[string]int)
	k.fill("first")
	mixed = k.processor("mixed", done, bothBalancers, kgo.Dialer(k.Net.Dial))
	mixed.process(4)
	sync = k.inject(kmsg.SyncGroup, faultnet.Delay, 1, 0)
	eager = k.processor("eager", done, kgo.Balancers(kgo.RangeBalancer()))
	require.NoError(k, sync.WaitApplied(k.Ctx()))
	k.fill("order")
	return mixed, eager, sync
}

func TestPolledAfterAFallbackToEager(t *testing.T) {
	t.Parallel()
	// awaitReset waits until kgo has dropped its positions and fetched the committed offsets.
	awaitReset := func(p *processor) {
		require.Eventually(p.k, func() bool { return len(p.cl.CommittedOffsets()[p.k.Topic]) == 2 },
			time.Minute, time.Millisecond, "the member has its new assignment")
	}
	for name, steps := range map[string]func(mixed, eager *processor, sync *faultnet.Injection){
		"both members commit": func(mixed, eager *processor, sync *faultnet.Injection) {
			theirs := eager.poll(2)
			for _, b := range mixed.poll(4) {
				_ = mixed.commit(b)
			}
			require.NoError(eager.k, eager.commit(theirs...))
			sync.Release()
		},
		"the commit follows the reset": func(mixed, eager *processor, sync *faultnet.Injection) {
			eager.process(2)
			batches := mixed.poll(4)
			sync.Release()
			awaitReset(mixed)
			for _, b := range batches {
				_ = mixed.commit(b)
			}
			_ = mixed.commit(mixed.poll(2)...)
		},
		"two sessions have the records": func(mixed, eager *processor, sync *faultnet.Injection) {
			k := mixed.k
			eager.process(2)
			before := mixed.poll(4)
			sync.Release()
			awaitReset(mixed)
			owned := mixed.cl.CommittedOffsets()[k.Topic]
			b := before[slices.IndexFunc(before, func(b batch) bool { _, ok := owned[int32(b.values[0][6]-'0')]; return ok })]
			slow := k.Session(k.client(), k.id("slow"))
			require.NoError(k, slow.Initialize(k.Ctx()))
			require.NoError(k, slow.Begin(k.Ctx()))
			held, sent := k.inject(kmsg.TxnOffsetCommit, faultnet.DelayRequest, 1, 0), make(chan error, 1)
			go func() { sent <- slow.SendOffsets(k.Ctx(), b.Offsets, b.Group) }()
			require.NoError(k, held.WaitHits(k.Ctx(), 1))
			mixed.process(2)
			held.Release()
			require.ErrorContains(k, <-sent, "polled these records again")
			require.NoError(k, slow.Abort(k.Ctx()))
		},
		"one transaction has the records twice": func(mixed, eager *processor, sync *faultnet.Injection) {
			eager.process(2)
			before := mixed.poll(4)
			sync.Release()
			awaitReset(mixed)
			again := mixed.poll(1)[0]
			i := slices.IndexFunc(before, func(b batch) bool { return b.values[0] == again.values[0] })
			require.ErrorContains(mixed.k, mixed.commit(again, before[i]), "polled these records again")
		},
	} {
		t.Run(name, func(t *testing.T) {
			test := func(_ *testing.T, k *kit) {
				mixed, eager, sync := fallBackToEager(k)
				steps(mixed, eager, sync)
				awaitReset(mixed)
				eager.cl.Close()
				mixed.finish("first", "order")
			}
			embedded(t, test)
			onKafka(t, kafkatest.Latest(), test)
			onKafka(t, kafkatest.Kafka39(), test)
		})
	}
}

// The group continues without a static member, and later returns its partitions. kgo never
// revokes them, and reads on from where it was.
func TestPolledByAStaticMemberThatMissedARebalance(t *testing.T) {
	t.Parallel()
	for _, spec := range []kafkatest.Spec{kafkatest.Latest(), kafkatest.Kafka39()} {
		onKafka(t, spec, func(_ *testing.T, k *kit) {
			done, timeout := make(map[string]int), kgo.RebalanceTimeout(5*time.Second)
			k.fill("first")
			static := k.processor("static", done, kgo.InstanceID("static"), timeout, kgo.Dialer(k.Net.Dial))
			static.process(4)
			before := txnsession.GroupOf(static.cl)

			join := k.inject(kmsg.JoinGroup, faultnet.DelayRequest, 1, 0)
			k.fill("order")
			other := k.processor("other", done, timeout)
			other.process(2)
			other.cl.Close()
			require.Equal(k, 1, join.Hits())
			join.Release()
			require.Eventually(k, func() bool { return txnsession.GroupOf(static.cl).Generation > before.Generation },
				time.Minute, time.Millisecond, "the static member joins again")
			require.Equal(k, before.MemberID, txnsession.GroupOf(static.cl).MemberID)
			static.finish("first", "order")
		})
	}
}

// Only consumers that need the check pay for it, once per partition and generation.
func TestOwnershipIsVerifiedOnce(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		opts   []kgo.Opt
		checks int
	}{
		"cooperative":    {nil, 0},
		"eager static":   {[]kgo.Opt{kgo.InstanceID("static"), kgo.Balancers(kgo.RangeBalancer())}, 0},
		"static":         {[]kgo.Opt{kgo.InstanceID("static")}, 1},
		"both balancers": {[]kgo.Opt{bothBalancers}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				for range 4 {
					k.produceOutside(k.Topic, 0, "order")
				}
				p := k.processor("id", make(map[string]int), c.opts...)
				batches := p.poll(2)
				require.NoError(t, p.commit(batch{Polled: txnsession.Polled{Offsets: k.offsets(1), Group: exportedFields(txnsession.GroupOf(p.cl))}}))
				require.Zero(t, k.Requests(kmsg.DescribeGroups), "metadata that the caller has built is not checked")
				require.NoError(t, p.commit(batches...))
				p.poll(1)[0].Rewind()
				p.s = k.ready("another session")
				p.process(2)
				require.Equal(t, 4, p.done["order"])
				require.Equal(t, []int{c.checks, c.checks}, []int{k.Requests(kmsg.DescribeGroups), k.Requests(kmsg.OffsetFetch)})
			})
		})
	}
}

// DescribeGroups does not know KIP-848 groups, which need no check.
func TestPolledByAStaticMemberOfAKIP848Group(t *testing.T) {
	t.Parallel()
	test := func(_ *testing.T, k *kit) {
		k.Needs(kafkatest.KIP848)
		k.fill("order")
		k.processor("id", make(map[string]int), kgo.InstanceID("static"), kgo.ServerSideBalancer()).finish("order")
		require.Zero(k, k.Requests(kmsg.OffsetFetch))
	}
	t.Run("embedded", func(t *testing.T) { onTV2(t, test) })
	onKafka(t, kafkatest.Latest(), test)
}

// A position behind the committed offset is accepted if kgo knew that offset, or if the
// consumer returns there after skipping to it, as an offset reset would.
func TestPolledBehindTheCommittedOffset(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		for _, value := range []string{"a", "b", "c", "d"} {
			k.produceOutside(k.Topic, 0, value)
		}
		p := k.processor("id", make(map[string]int), bothBalancers)
		seek := func() {
			p.cl.SetOffsets(map[string]map[int32]kgo.EpochOffset{k.Topic: {0: {Epoch: -1, Offset: 0}}})
		}
		p.process(2)
		seek()
		require.ErrorContains(t, p.commit(p.poll(1)...), "already committed")
		require.Equal(t, []string{"c"}, p.poll(1)[0].values)
		seek()
		require.NoError(t, p.commit(p.poll(3)...))
		p.cl.Close()

		p = k.processor("id", p.done, bothBalancers)
		require.Equal(t, []string{"d"}, p.poll(1)[0].values)
		seek()
		require.NoError(t, p.commit(p.poll(1)...))
	})
}

// Offsets that another transaction has sent may still be committed.
func TestPendingOffsetsBlockVerification(t *testing.T) {
	withHeartbeats(t, func(t *testing.T, k *kit) {
		k.produceOutside(k.Topic, 0, "order")
		p := k.processor("id", make(map[string]int), kgo.InstanceID("static"))
		batches := p.poll(1)
		other := k.begun("other")
		require.NoError(t, other.SendOffsets(k.Ctx(), k.offsets(0), exportedFields(txnsession.GroupOf(p.cl))))
		require.ErrorIs(t, p.commit(batches...), kerr.UnstableOffsetCommit)
		require.NoError(t, other.Commit(k.Ctx()))
		p.k.fill("next")
		p.done["order"]++
		for len(p.done) < 5 {
			p.process(1)
		}
		require.Equal(t, 1, p.done["order"])
	})
}

// exportedFields returns a copy that SendOffsets takes as it is.
func exportedFields(g txnsession.GroupMetadata) txnsession.GroupMetadata {
	return txnsession.GroupMetadata{Group: g.Group, Generation: g.Generation, MemberID: g.MemberID, InstanceID: g.InstanceID}
}

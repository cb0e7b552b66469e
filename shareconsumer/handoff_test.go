package shareconsumer_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// handOffTimeout is the transaction timeout of a writer that hands off: three lock durations.
const handOffTimeout = 90 * time.Second

// handOff is a writer with a claim log and AutoRenew that has polled the records a and b, and a committer's client.
type handOff struct {
	*program

	a, b      *shareconsumer.Record
	bills     string // the output topic
	log       string // the claim log
	committer *netclient.Client
}

func newHandOff(k *kit) *handOff {
	k.Helper()
	p := &handOff{program: newProgram(k, true), log: "claims-" + k.group, committer: k.Client()}
	p.bills = p.newTopic()
	p.s = p.session("writer-"+k.group, txnsession.TransactionTimeout(handOffTimeout))
	p.a, p.b = p.receive(shareconsumer.AutoRenew())
	return p
}

func embeddedHandOff(t *testing.T, test func(*handOff), opts ...txntest.Opt) {
	t.Helper()
	on(t, testkit.Embedded, func(k *kit) { test(newHandOff(k)) }, opts...)
}

// bill begins a transaction that has a bill and an acknowledgement for each record.
func (p *handOff) bill(c *shareconsumer.Consumer, s *txnsession.Session, recs ...*shareconsumer.Record) {
	p.Helper()
	require.NoError(p, s.Begin(p.Ctx()))
	p.stage(c, s, recs...)
	out, err := producer.For(s)
	require.NoError(p, err)
	for _, r := range recs {
		out.Produce(context.Background(), &kgo.Record{Topic: p.bills, Value: r.Value}, nil)
	}
}

// prepare bills a and b, and prepares the transaction.
func (p *handOff) prepare() txnsession.PreparedTxn {
	p.Helper()
	p.bill(p.c, p.s, p.a, p.b)
	prepared, err := p.s.Prepare(p.Ctx())
	require.NoError(p, err)
	return prepared
}

func (p *handOff) resume(prepared txnsession.PreparedTxn) *txnsession.Session {
	p.Helper()
	s, err := txnsession.ResumePrepared(p.committer, prepared)
	require.NoError(p, err)
	p.Cleanup(func() { _ = s.Close(context.Background()) })
	return s
}

// succeed kills the writer, and replaces its consumer with that of a new process.
func (p *handOff) succeed(opts ...kgo.Opt) {
	p.Helper()
	p.nc.Close()
	p.nc = p.Client(append(opts, kgo.WithLogger(p.said))...)
	p.c = p.consumer(append(p.opts, shareconsumer.AutoRenew())...)
}

// skips asserts that the next polls list a and b as skipped, and return no record.
func (p *handOff) skips() {
	p.Helper()
	for left := int64(2); left > 0; {
		batch, err := p.c.Poll(p.Ctx(), 0)
		require.NoError(p, err)
		require.Empty(p, batch.Records)
		for _, r := range batch.Skipped {
			left -= r.Last - r.First + 1
		}
	}
}

// billed returns the committed bills.
func (p *handOff) billed() []string {
	p.Helper()
	output := *p.Kit
	output.Topic = p.bills
	return testkit.Values(output.Committed())
}

// finished asserts that a and b have one bill each, and that the consumer has acknowledged them.
func (p *handOff) finished() {
	p.Helper()
	p.flush(p.c)
	p.close()
	p.write("next")
	batch, err := p.consumer(p.opts...).Poll(p.Ctx(), 0)
	require.NoError(p, err)
	require.Empty(p, batch.Skipped)
	require.Equal(p, map[string]int{"next": 1}, values(batch.Records))
	require.Equal(p, []string{"a", "b"}, p.billed())
}

// finishAgain asserts that Poll returns a and b in this delivery, and finishes them in a transaction of a new ID.
func (p *handOff) finishAgain(deliveryCount int32) {
	p.Helper()
	again := p.poll(p.c, 2)
	require.Equal(p, deliveryCount, again[0].DeliveryCount())
	s := p.session("next")
	p.bill(p.c, s, again...)
	require.NoError(p, s.Commit(p.Ctx()))
	p.finished()
}

func TestSuccessorSkipsWhatACommitterCommitsForADeadWriter(t *testing.T) {
	each(t, func(k *kit) {
		p := newHandOff(k)
		prepared := p.prepare()
		p.succeed()
		p.pollInVain(time.Second)
		require.NoError(p, p.resume(prepared).Commit(p.Ctx()))
		p.skips()
		p.finished()
	})
}

// committers are the ways in which another process commits a prepared transaction.
var committers = map[string]func(*handOff, txnsession.PreparedTxn){
	"ResumePrepared": func(p *handOff, prepared txnsession.PreparedTxn) {
		require.NoError(p, p.resume(prepared).Commit(p.Ctx()))
	},
	"Resume": func(p *handOff, prepared txnsession.PreparedTxn) {
		s, err := txnsession.Resume(p.committer, prepared.TransactionalID, prepared.ProducerID, prepared.ProducerEpoch)
		require.NoError(p, err)
		require.NoError(p, s.Commit(p.Ctx()))
	},
	"Complete": func(p *handOff, prepared txnsession.PreparedTxn) {
		verdict, err := p.resume(prepared).Complete(p.Ctx(), prepared)
		require.NoError(p, err)
		require.Equal(p, txnsession.Committed, verdict)
	},
	"Committer": func(p *handOff, prepared txnsession.PreparedTxn) {
		committer, err := txnsession.NewCommitter(p.committer)
		require.NoError(p, err)
		require.Equal(p, txnsession.WasCommitted, committer.Commit(p.Ctx(), []txnsession.PreparedTxn{prepared})[0].Status)
	},
}

// The committer takes more than two lock durations.
func TestWriterKeepsItsRecordsUntilASlowCommitterHasCommitted(t *testing.T) {
	t.Parallel()
	for name, commit := range committers {
		for _, waits := range []bool{true, false} {
			t.Run(name, func(t *testing.T) {
				embeddedHandOff(t, func(p *handOff) {
					prepared := p.prepare()
					if !waits {
						require.NoError(p, p.s.Close(p.Ctx()))
					}
					p.work(70 * time.Second)
					require.Positive(p, time.Until(p.a.AcquisitionDeadline()))
					commit(p, prepared)
					if waits {
						verdict, err := p.s.Complete(p.Ctx(), prepared)
						require.NoError(p, err)
						require.Equal(p, txnsession.Committed, verdict)
					} else {
						p.skips()
					}
					p.finished()
					p.logged()
				})
			})
		}
	}
}

func TestWriterGetsItsRecordsBackWithoutADelivery(t *testing.T) {
	t.Parallel()
	const timedOut = handOffTimeout + 10*time.Second // Kafka looks for timeouts every 10 s
	abort := func(p *handOff, prepared txnsession.PreparedTxn) {
		p.work(70 * time.Second)
		require.NoError(p, p.resume(prepared).Abort(p.Ctx()))
	}
	for name, end := range map[string]func(*handOff, txnsession.PreparedTxn){
		"the committer aborts, and the writer completes": func(p *handOff, prepared txnsession.PreparedTxn) {
			abort(p, prepared)
			verdict, err := p.s.Complete(p.Ctx(), txnsession.PreparedTxn{})
			require.NoError(p, err)
			require.Equal(p, txnsession.Aborted, verdict)
		},
		"the writer closes, and the committer aborts": func(p *handOff, prepared txnsession.PreparedTxn) {
			require.NoError(p, p.s.Close(p.Ctx()))
			abort(p, prepared)
		},
		"the writer closes, and the transaction times out": func(p *handOff, _ txnsession.PreparedTxn) {
			require.NoError(p, p.s.Close(p.Ctx()))
			p.work(timedOut)
		},
		"the transaction times out, and the writer completes": func(p *handOff, prepared txnsession.PreparedTxn) {
			p.work(timedOut)
			_, err := p.s.Complete(p.Ctx(), prepared)
			require.True(p, txnsession.IsNotCommitted(err), err)
			p.abort()
		},
	} {
		t.Run(name, func(t *testing.T) {
			embeddedHandOff(t, func(p *handOff) {
				end(p, p.prepare())
				p.finishAgain(1)
				p.logged()
			})
		})
	}
}

func TestCommittedRecordsAreNotReturnedIfTheWriterAborts(t *testing.T) {
	embeddedHandOff(t, func(p *handOff) {
		require.NoError(p, p.resume(p.prepare()).Commit(p.Ctx()))
		require.ErrorContains(p, p.s.Abort(p.Ctx()), "another process has committed")
		p.pollInVain(time.Second)
		p.finished()
	})
}

// While the committer is down, each transaction times out, more often than the group allows deliveries.
func TestPoolUsesNoDeliveryWhileItsCommitterIsDown(t *testing.T) {
	embeddedHandOff(t, func(p *handOff) {
		pool, err := txnsession.NewPool(p.nc, "pool", 1, txnsession.TransactionTimeout(39*time.Second))
		require.NoError(p, err)
		defer pool.Close(p.Ctx())
		require.NoError(p, pool.Initialize(p.Ctx()))
		prepare := func() txnsession.PreparedTxn {
			p.s, err = pool.Acquire(p.Ctx())
			require.NoError(p, err)
			defer pool.Release(p.s)
			return p.prepare()
		}
		for range 7 {
			prepare()
			again := p.poll(p.c, 2)
			require.EqualValues(p, 1, again[0].DeliveryCount())
			p.a, p.b = again[0], again[1]
		}
		require.NoError(p, p.resume(prepare()).Commit(p.Ctx()))
		p.skips()
		p.finished()
		p.logged()
	})
}

// A writer that waits forever must not withhold the records from the group.
func TestRenewalOfAPreparedTransactionStopsAfterItsTimeout(t *testing.T) {
	embeddedHandOff(t, func(p *handOff) {
		p.prepare()
		p.work(handOffTimeout + time.Minute)
		p.logged(saysTimedOut)
		p.c = p.consumer(p.opts...)
		p.finishAgain(2)
	})
}

// The coordinator's clock starts with the first request, which may be the claim.
func TestRenewalOfAPreparedTransactionIgnoresTheWorkBeforeItsClaim(t *testing.T) {
	embeddedHandOff(t, func(p *handOff) {
		p.begin(p.a, p.b)
		p.work(80 * time.Second)
		prepared, err := p.s.Prepare(p.Ctx())
		require.NoError(p, err)
		p.work(80 * time.Second)
		require.Positive(p, time.Until(p.a.AcquisitionDeadline()))
		require.NoError(p, p.resume(prepared).Commit(p.Ctx()))
		p.logged()
	})
}

func TestClosedWriterKeepsEachStatus(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		end  func(*handOff, *txnsession.Session)
		want kgo.AckStatus
	}{
		"its transaction commits": {want: kgo.AckReject, end: func(p *handOff, resumed *txnsession.Session) {
			require.NoError(p, resumed.Commit(p.Ctx()))
			p.skips()
		}},
		"a later transaction accepts the record": {want: kgo.AckAccept, end: func(p *handOff, resumed *txnsession.Session) {
			require.NoError(p, resumed.Abort(p.Ctx()))
			p.finishAgain(1)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			embeddedHandOff(t, func(p *handOff) {
				sent := p.acksSent()
				p.begin(p.a)
				require.NoError(p, p.c.AcknowledgeTransactionally(p.Ctx(), p.s, shareconsumer.Reject(p.b)...))
				prepared, err := p.s.Prepare(p.Ctx())
				require.NoError(p, err)
				require.NoError(p, p.s.Close(p.Ctx()))
				c.end(p, p.resume(prepared))
				p.close()
				require.Equal(p, int8(kgo.AckAccept), sent()[0])
				require.Equal(p, int8(c.want), sent()[1])
			})
		})
	}
}

func TestPrepareFailsIfAnotherMemberWasFirst(t *testing.T) {
	embeddedHandOff(t, func(p *handOff) {
		p.emb.LoseShareState(p.group)
		other, s := p.consumer(p.opts...), p.session("other")
		p.bill(other, s, p.poll(other, 2)...)
		first, err := s.Prepare(p.Ctx())
		require.NoError(p, err)

		p.bill(p.c, p.s, p.a, p.b)
		_, err = p.s.Prepare(p.Within(time.Second))
		require.ErrorContains(p, err, "an earlier transaction that claimed the same records is still open")
		require.True(p, txnsession.NeverSent(err) && !txnsession.IsAbortable(err), err)

		require.NoError(p, p.resume(first).Commit(p.Ctx()))
		_, err = p.s.Prepare(p.Ctx())
		require.ErrorIs(p, err, shareconsumer.ErrDuplicate)
		require.True(p, txnsession.IsAbortable(err) && txnsession.IsNotCommitted(err), err)
		p.abort()
		require.Equal(p, []string{"a", "b"}, p.billed())
	})
}

func TestPrepareAcceptsTheClaimOfAddShareAcks(t *testing.T) {
	embeddedHandOff(t, func(p *handOff) {
		require.NoError(p, p.s.Begin(p.Ctx()))
		require.NoError(p, p.s.AddShareAcks(p.Ctx(), p.c.GroupMetadata(), rangesOf([]*shareconsumer.Record{p.a, p.b})))
		prepared, err := p.s.Prepare(p.Ctx())
		require.NoError(p, err)
		require.Equal(p, p.log, prepared.Witness.Topic, "the transaction has no other record")
		p.succeed()
		require.NoError(p, p.resume(prepared).Commit(p.Ctx()))
		p.skips()
	})
}

// withClaimFirst runs a test in which the broker acknowledges a transaction's claim before its bills.
func withClaimFirst(t *testing.T, test func(*handOff)) {
	t.Helper()
	embeddedHandOff(t, func(p *handOff) {
		// The log keeps its leader. After a move, the claim would go to the cached leader first, which may be the slow one.
		log, err := door.Of(p.nc).Topic(p.Ctx(), p.log)
		require.NoError(p, err)
		billsLeader := (log.Partitions[0].Leader + 1) % 3
		require.NoError(p, p.emb.MoveLeader(p.bills, 0, billsLeader))
		out, err := producer.For(p.s, kgo.ManualFlushing())
		require.NoError(p, err)
		require.NoError(p, p.s.Begin(p.Ctx()))
		p.stage(p.c, p.s, p.a, p.b)
		slow := p.Net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: billsLeader, Action: faultnet.Delay, Delay: 3 * time.Second})
		out.Produce(p.Ctx(), &kgo.Record{Topic: p.bills}, nil)
		test(p)
		require.Positive(p, slow.Hits())
	}, txntest.NumBrokers(3))
}

// A committer that repeats a commit needs the witness, and the claim log may be trimmed by then.
func TestPreparedWitnessIsOutputEvenIfTheClaimIsWrittenFirst(t *testing.T) {
	withClaimFirst(t, func(p *handOff) {
		prepared, err := p.s.Prepare(p.Ctx())
		require.NoError(p, err)
		require.Equal(p, p.bills, prepared.Witness.Topic)
	})
}

// A worker may lack READ on its output.
func TestWorkersOwnWitnessIsTheClaimIfThatIsWrittenFirst(t *testing.T) {
	withClaimFirst(t, func(p *handOff) {
		p.inject(kmsg.EndTxn, faultnet.CutAfter, faultnet.Forever, 0)
		require.True(p, txnsession.IsOutcomeUnknown(p.s.Commit(p.Within(10*time.Second))))
		require.NoError(p, p.Session(p.committer, p.s.TransactionalID()).Initialize(p.Ctx()))
		outcome, err := p.s.Outcome(p.Ctx())
		require.NoError(p, err)
		require.Equal(p, txnsession.Committed, outcome.Verdict)
		require.Equal(p, p.log, outcome.Evidence.Topic)
	})
}

func TestLongTimeoutIsLoggedOncePerNetclient(t *testing.T) {
	embeddedHandOff(t, func(p *handOff) {
		said := &testkit.Log{Verbosity: kgo.LogLevelInfo}
		nc := p.Client(kgo.WithLogger(said))
		for _, r := range []*shareconsumer.Record{p.a, p.b} {
			s := p.Session(nc, string(r.Value), txnsession.TransactionTimeout(handOffTimeout))
			require.NoError(p, s.Initialize(p.Ctx()))
			p.bill(p.c, s, r)
			require.NoError(p, s.Commit(p.Ctx()))
			p.work(90 * time.Second) // longer than the pause between repeated warnings
		}
		entries := said.Entries("TransactionTimeout is longer")
		require.Len(p, entries, 1)
		require.Equal(p, kgo.LogLevelInfo, entries[0].Level)
	})
}

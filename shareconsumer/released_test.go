package shareconsumer_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

const saysReleased = "a record was released after it was acknowledged in the transaction"

// failedByRelease asserts that err is the abortable error for a released record, and that no commit was sent.
func (p *program) failedByRelease(err error) {
	p.Helper()
	require.ErrorContains(p, err, saysReleased)
	require.True(p, txnsession.IsAbortable(err), err)
	require.True(p, txnsession.IsNotCommitted(err), err)
	require.Zero(p, p.Requests(kmsg.EndTxn))
}

// do accepts the records in a transaction of Pool.Do. deferred runs when Do's function returns.
func (p *program) do(recs []*shareconsumer.Record, deferred func()) error {
	p.Helper()
	pool, err := txnsession.NewPool(p.nc, "pool", 1)
	require.NoError(p, err)
	defer pool.Close(p.Ctx())
	require.NoError(p, pool.Initialize(p.Ctx()))
	return pool.Do(p.Ctx(), func(ctx context.Context, s *txnsession.Session) error {
		defer deferred()
		return p.c.AcknowledgeTransactionally(ctx, s, shareconsumer.Accept(recs...)...)
	})
}

func TestReleaseInATransactionFailsTheCommit(t *testing.T) {
	runPrograms(t, map[string]func(*program){
		"and the retry succeeds": func(p *program) {
			a, b := p.receive()
			p.begin(a, b)
			b.Ack(kgo.AckRelease)
			err := p.s.Commit(p.Ctx())
			p.failedByRelease(err)
			require.ErrorContains(p, err, fmt.Sprintf("partition 0 of topic %q: offset 1", p.Topic))
			p.abort()
			again := p.poll(p.c, 2)
			require.EqualValues(p, 1, again[0].DeliveryCount())
			require.EqualValues(p, 2, again[1].DeliveryCount())
			p.begin(again...)
			p.commit()
			p.pollInVain(time.Minute)
			p.logged()
		},
		"deferred inside Do, without reaching the delivery limit": func(p *program) {
			a, b := p.receive()
			recs := []*shareconsumer.Record{a, b}
			for range 10 {
				err := p.do(recs, func() { p.c.MarkAcks(kgo.AckRelease, recs...) })
				require.ErrorContains(p, err, "replace a deferred release that runs before the commit with Batch.Rewind")
				recs = p.poll(p.c, 2)
			}
			require.EqualValues(p, 2, recs[0].DeliveryCount())
			require.NoError(p, p.do(recs, func() {}))
		},
	})
}

// The first two are the advice of "Releasing a record that is in a transaction" in docs/reference/share-groups.md.
func TestReleaseOutsideATransactionLeavesTheCommitAlone(t *testing.T) {
	runPrograms(t, map[string]func(*program){
		"a rewind deferred inside Do": func(p *program) {
			a, b := p.receive()
			batch := shareconsumer.Batch{Records: []*shareconsumer.Record{a, b}}
			require.NoError(p, p.do(batch.Records, batch.Rewind))
			p.pollInVain(time.Minute)
			p.logged()
		},
		"after Do": func(p *program) {
			a, b := p.receive()
			require.NoError(p, p.do([]*shareconsumer.Record{a, b}, func() {}))
			p.c.MarkAcks(kgo.AckRelease, a, b)
			p.pollInVain(time.Minute)
			p.logged()
		},
		"of another record of the batch": func(p *program) {
			a, b := p.receive()
			p.begin(a)
			b.Ack(kgo.AckRelease)
			p.commit()
			require.Equal(p, b.Offset, p.poll(p.c, 1)[0].Offset)
			p.logged()
		},
		"of a record in another session's transaction": func(p *program) {
			a, b := p.receive()
			other := p.session("other")
			require.NoError(p, other.Begin(p.Ctx()))
			p.stage(p.c, other, b)
			p.begin(a)
			b.Ack(kgo.AckRelease)
			p.commit()
			require.ErrorContains(p, other.Commit(p.Ctx()), saysReleased)
		},
		"by the worker whose transaction was aborted earlier": func(p *program) {
			a, b := p.receive()
			p.begin(a, b)
			p.abort()
			p.begin(p.poll(p.c, 2)...)
			p.c.MarkAcks(kgo.AckRelease, a, b)
			p.commit()
			p.logged()
		},
	})
}

func TestReleaseInATransactionFailsPrepare(t *testing.T) {
	on(t, testkit.Embedded, func(k *kit) {
		p := newProgram(k, true)
		a, b := p.receive()
		p.begin(a, b)
		a.Ack(kgo.AckRelease)
		_, err := p.s.Prepare(p.Ctx())
		p.failedByRelease(err)
	})
}

// A claim can commit a record whose lock is lost.
func TestReleaseWithoutTheLockFailsTheCommit(t *testing.T) {
	on(t, testkit.Embedded, func(k *kit) {
		p := newProgram(k, true)
		a, b := p.receive()
		p.begin(a, b)
		cut := p.cut(kmsg.ShareFetch, -1)
		p.pollInVain(time.Second)
		require.Positive(p, cut.Hits())
		cut.Remove()
		a.Ack(kgo.AckRelease)
		p.failedByRelease(p.s.Commit(p.Ctx()))
	})
}

func TestReleaseWhileTheClaimIsValidatedFailsTheCommit(t *testing.T) {
	on(t, testkit.Embedded, func(k *kit) {
		p := newProgram(k, true)
		a, b := p.receive()
		p.begin(a, b)
		_, err := shareconsumer.BumpGeneration(p.Ctx(), p.nc, "claims-"+p.group, "another group") // an entry for the commit to read
		require.NoError(p, err)
		read := p.inject(kmsg.Fetch, faultnet.Delay, 1, 0)
		committed := make(chan error, 1)
		go func() { committed <- p.s.Commit(p.Ctx()) }()
		require.NoError(p, read.WaitHits(p.Ctx(), 1))
		a.Ack(kgo.AckRelease)
		read.Release()
		p.failedByRelease(<-committed)
	})
}

func TestReleaseAfterPrepareIsReported(t *testing.T) {
	on(t, testkit.Embedded, func(k *kit) {
		p := newProgram(k, true)
		a, b := p.receive()
		p.begin(a, b)
		_, err := p.s.Prepare(p.Ctx())
		require.NoError(p, err)
		a.Ack(kgo.AckRelease)
		p.commit()
		p.pollInVain(time.Minute)
		p.logged(saysStaged)
	})
}

func TestReleaseAfterTheCommitIsSentIsReported(t *testing.T) {
	eachProgram(t, func(p *program) {
		a, b := p.receive()
		p.begin(a, b)
		end := p.inject(kmsg.EndTxn, faultnet.Delay, 1, 0)
		committed := make(chan error, 1)
		go func() { committed <- p.s.Commit(p.Ctx()) }()
		require.NoError(p, end.WaitHits(p.Ctx(), 1))
		a.Ack(kgo.AckRelease)
		end.Release()
		require.NoError(p, <-committed)
		p.logged(saysStaged)
	})
}

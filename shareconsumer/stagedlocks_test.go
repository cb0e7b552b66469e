package shareconsumer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// Work in a transaction outlasts the lock. No other member gets the record, and the commit succeeds.
func TestStagedRecordIsRenewed(t *testing.T) {
	t.Parallel()
	for _, b := range backends[:2] { // Kafka 4.1 has no renewals
		t.Run(b.Name, func(t *testing.T) {
			on(t, b, func(k *kit) {
				const lock = 3 * time.Second
				p := newProgram(k, true)
				p.c = p.consumer(append(p.opts, shareconsumer.AutoRenew())...)
				r := p.locked(p.c, lock, "slow")
				p.begin(r)
				other := p.consumer(p.opts...)
				p.nothing(other, 2*lock+lock/4)
				p.lives(r, "it is renewed in the transaction")
				p.commit()
				p.flush(p.c)
				require.NoError(p, p.c.Close(p.Ctx()))
				p.beginsAt(other, r.Offset+1)
			})
		})
	}
}

func TestRenewalOfStagedRecordsStops(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		event    func(*program)
		warnings []string
	}{
		"at the commit":  {event: (*program).commit},
		"at the timeout": {event: func(p *program) { p.work(10 * time.Second) }, warnings: []string{saysTimedOut}},
		"when the transaction fails": {event: func(p *program) {
			out, err := producer.New(p.s)
			require.NoError(p, err)
			p.inject(kmsg.Produce, faultnet.Answer, 1, kerr.InvalidRecord.Code)
			require.Error(p, out.ProduceSync(p.Ctx(), &kgo.Record{Topic: "t"}).FirstErr())
			require.Equal(p, txnsession.StateAbortableError, p.s.State())
		}},
		"when the consumer is closed": {event: (*program).close},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, testkit.Embedded, func(k *kit) {
				p := newProgram(k, true)
				a, b := p.receive(shareconsumer.AutoRenew())
				p.begin(a, b)
				if c.warnings != nil {
					p.work(20 * time.Second) // the timeout of a first transaction is a minute
				}
				p.work(25 * time.Second)
				deadline := a.AcquisitionDeadline()
				require.Greater(p, time.Until(deadline), 20*time.Second, "it has just been renewed")
				c.event(p)
				p.work(2 * time.Minute)
				require.Equal(p, deadline, a.AcquisitionDeadline())
				p.logged(c.warnings...)
			})
		})
	}
}

func TestRenewalIgnoresTheWaitBetweenBeginAndPoll(t *testing.T) {
	on(t, testkit.Embedded, func(k *kit) {
		p := newProgram(k, true)
		a, b := p.receive(shareconsumer.AutoRenew())
		require.NoError(p, p.s.Begin(p.Ctx()))
		p.work(2 * time.Minute)
		require.NoError(p, p.c.AcknowledgeTransactionally(p.Ctx(), p.s, shareconsumer.Accept(a, b)...))
		p.work(55 * time.Second)
		require.Positive(p, time.Until(a.AcquisitionDeadline()))
		p.commit()
		p.logged()
	})
}

func TestRenewalResumesInTheNextTransaction(t *testing.T) {
	on(t, testkit.Embedded, func(k *kit) {
		p := newProgram(k, true)
		a, b := p.receive(shareconsumer.AutoRenew())
		p.begin(a, b)
		p.work(65 * time.Second)
		p.logged(saysTimedOut)
		p.abort()
		again := p.poll(p.c, 2)
		require.EqualValues(p, 1, again[0].DeliveryCount())
		p.begin(again...)
		p.work(25 * time.Second)
		require.Greater(p, time.Until(again[0].AcquisitionDeadline()), 20*time.Second)
		p.commit()
	})
}

func TestStagedRecordIsNotRenewedOtherwise(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		hasClaims bool
		opts      []shareconsumer.Opt
		work      time.Duration
	}{
		"without AutoRenew":      {hasClaims: true, work: 25 * time.Second},
		"under KIP-1289":         {opts: []shareconsumer.Opt{shareconsumer.AutoRenew()}, work: 25 * time.Second},
		"in a short transaction": {hasClaims: true, opts: []shareconsumer.Opt{shareconsumer.AutoRenew()}, work: 15 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			embedded(t, func(k *kit) {
				p := newProgram(k, c.hasClaims)
				a, b := p.receive(c.opts...)
				p.begin(a, b)
				require.ErrorIs(p, p.c.Renew(p.Ctx(), a), shareconsumer.ErrNotHeld)
				p.work(c.work)
				require.Zero(p, p.Requests(kmsg.ShareAcknowledge))
				p.commit()
				p.logged()
			})
		})
	}
}

// The broker loses the locks, and another member commits the records. Renewals do not let the first one commit too.
func TestRenewedRecordIsCommittedOnce(t *testing.T) {
	on(t, testkit.Embedded, func(k *kit) {
		p := newProgram(k, true)
		a, b := p.receive(shareconsumer.AutoRenew())
		p.begin(a, b)
		p.emb.LoseShareState(p.group)
		other, s := p.consumer(p.opts...), p.session("other")
		require.NoError(p, s.Begin(p.Ctx()))
		p.stage(other, s, p.poll(other, 2)...)
		require.NoError(p, s.Commit(p.Ctx()))
		p.flush(other)
		p.work(45 * time.Second)
		require.Less(p, p.Requests(kmsg.ShareAcknowledge), 10, "a failed renewal is retried with a backoff")
		require.ErrorIs(p, p.s.Commit(p.Ctx()), shareconsumer.ErrDuplicate)
		p.abort()
	})
}

// The broker would apply a renewal of the staged delivery to the new one.
func TestRedeliveredStagedRecordIsNotRenewed(t *testing.T) {
	on(t, testkit.Embedded, func(k *kit) {
		p := newProgram(k, true)
		a, b := p.receive(shareconsumer.AutoRenew())
		p.begin(a, b)
		deadline := a.AcquisitionDeadline()
		p.emb.LoseShareState(p.group)
		again := p.poll(p.c, 2)
		p.work(45 * time.Second)
		require.Equal(p, deadline, a.AcquisitionDeadline())
		require.True(p, again[0].Held())
	})
}

package shareconsumer_test

import (
	"context"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// The first words of the warnings.
const (
	saysExpired      = "a polled record's lock expired"
	saysForgotten    = "a polled record is still unacknowledged"
	saysStaged       = "a mark has no effect on a record in a transaction"
	saysSecondMark   = "a mark has no effect on a record that is already acknowledged"
	saysLeftAtClose  = "Close is releasing a polled record"
	saysLastDelivery = "a record is unfinished in what may be its last delivery"
	saysUnreadable   = "rejecting records that cannot be read"
	saysTimedOut     = "no longer renewing the locks of a transaction"
)

// program is a consumer and a session with a log of their own.
type program struct {
	*kit

	c    *shareconsumer.Consumer
	s    *txnsession.Session
	said *testkit.Log
	opts []shareconsumer.Opt

	hasClaims bool
}

// newProgram returns a program without a consumer, in a group that is set up correctly.
func newProgram(k *kit, hasClaims bool) *program {
	k.Helper()
	p := &program{kit: k, said: new(testkit.Log), hasClaims: hasClaims}
	if hasClaims {
		p.opts = append(p.opts, shareconsumer.ClaimLog(withClaimLog(k).log))
	}
	k.config("share.isolation.level", "read_committed")
	k.nc = k.Client(kgo.WithLogger(p.said))
	p.s = k.session("id-" + k.group)
	return p
}

// eachProgram runs a test with a claim log and with KIP-1289.
func eachProgram(t *testing.T, test func(*program)) {
	t.Helper()
	t.Parallel()
	t.Run("claim log", func(t *testing.T) { on(t, testkit.Embedded, func(k *kit) { test(newProgram(k, true)) }) })
	t.Run("KIP-1289", func(t *testing.T) {
		on(t, testkit.Embedded, func(k *kit) { test(newProgram(k, false)) }, txntest.KIP1289(txntest.LocksHeld))
	})
}

// receive writes the records a and b, and polls them with a new consumer.
func (p *program) receive(opts ...shareconsumer.Opt) (a, b *shareconsumer.Record) {
	p.Helper()
	p.write("a", "b")
	p.c = p.consumer(append(opts, p.opts...)...)
	recs := p.poll(p.c, 2)
	return recs[0], recs[1]
}

func (p *program) begin(recs ...*shareconsumer.Record) {
	p.Helper()
	require.NoError(p, p.s.Begin(p.Ctx()))
	p.stage(p.c, p.s, recs...)
}

func (p *program) commit() { require.NoError(p, p.s.Commit(p.Ctx())) }
func (p *program) abort()  { require.NoError(p, p.s.Abort(p.Ctx())) }
func (p *program) close()  { require.NoError(p, p.c.Close(p.Ctx())) }

// shutDown closes the consumer with a context that is done, as after SIGTERM.
func (p *program) shutDown() {
	ctx, cancel := context.WithCancel(p.Ctx())
	cancel()
	require.NoError(p, p.c.Close(ctx))
}

// work lets time pass without a call. The program must be in a synctest bubble.
func (*program) work(d time.Duration) {
	time.Sleep(d) // the bubble's clock
}

// pollInVain polls for a while, and expects no record.
func (p *program) pollInVain(d time.Duration) {
	p.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	b, err := p.c.Poll(ctx, 0)
	require.ErrorIs(p, err, context.DeadlineExceeded)
	require.Empty(p, b.Records)
}

// inDelivery returns a record in its nth delivery.
func (p *program) inDelivery(n int32, opts ...shareconsumer.Opt) *shareconsumer.Record {
	p.Helper()
	r, other := p.receive(opts...)
	other.Ack(kgo.AckAccept)
	for r.DeliveryCount() < n {
		r.Ack(kgo.AckRelease)
		r = p.poll(p.c, 1)[0]
	}
	p.logged()
	return r
}

// logged asserts that the log has these warnings, and no others.
func (p *program) logged(warnings ...string) {
	p.Helper()
	got := p.said.Lines("")
	require.Len(p, got, len(warnings), "%q", got)
	for i, w := range warnings {
		require.Contains(p, got[i], w)
	}
}

func runPrograms(t *testing.T, programs map[string]func(*program)) {
	t.Helper()
	t.Parallel()
	for name, test := range programs {
		t.Run(name, func(t *testing.T) { eachProgram(t, test) })
	}
}

func TestUnacknowledgedRecordIsReported(t *testing.T) {
	runPrograms(t, map[string]func(*program){
		"its lock expires without a further call": func(p *program) {
			_, b := p.receive()
			b.Ack(kgo.AckAccept)
			p.work(31 * time.Second)
			p.close()
			p.logged(saysExpired)
		},
		"its lock expires after a renewal": func(p *program) {
			a, b := p.receive()
			p.work(20 * time.Second)
			require.NoError(p, p.c.Renew(p.Ctx(), a, b))
			p.work(20 * time.Second)
			p.logged()
			p.work(20 * time.Second)
			p.logged(saysExpired)
		},
		"not if it is acknowledged in time": func(p *program) {
			a, b := p.receive()
			p.work(28 * time.Second)
			a.Ack(kgo.AckAccept)
			p.begin(b)
			p.commit()
			p.pollInVain(time.Minute)
			p.close()
			p.logged()
		},
		"AutoRenew keeps it while Poll waits": func(p *program) {
			a, _ := p.receive(shareconsumer.AutoRenew())
			p.pollInVain(110 * time.Second)
			p.logged()
			p.pollInVain(30 * time.Second)
			p.logged(saysForgotten)
			require.True(p, a.Held())
		},
		"once per consumer if long jobs run while Poll waits": func(p *program) {
			for range 2 {
				a, b := p.receive(shareconsumer.AutoRenew())
				p.pollInVain(4 * time.Minute)
				p.c.MarkAcks(kgo.AckAccept, a, b)
				p.close()
			}
			p.logged(saysForgotten, saysForgotten)
		},
		"not during a long job": func(p *program) {
			a, b := p.receive(shareconsumer.AutoRenew())
			p.work(10 * time.Minute)
			p.begin(a, b)
			p.commit()
			p.pollInVain(time.Minute)
			p.logged()
		},
		"Close after no acknowledgement at all": func(p *program) {
			p.receive()
			p.close()
			p.logged(saysLeftAtClose)
		},
		"not if a shutdown interrupts the first batch": func(p *program) {
			p.receive()
			p.shutDown()
			p.logged()
		},
		"a shutdown after a further Poll without any acknowledgement": func(p *program) {
			p.receive()
			p.pollInVain(time.Second)
			p.shutDown()
			p.logged(saysLeftAtClose)
		},
		"a shutdown with ImplicitAcks": func(p *program) {
			p.receive(shareconsumer.ImplicitAcks())
			p.shutDown()
			p.logged(saysLeftAtClose)
		},
		"not if Close interrupts a job from an earlier Poll": func(p *program) {
			_, b := p.receive()
			b.Ack(kgo.AckAccept)
			p.pollInVain(time.Second)
			p.close()
			p.logged()
		},
		"Close with ImplicitAcks after a mark": func(p *program) {
			a, _ := p.receive(shareconsumer.ImplicitAcks())
			a.Ack(kgo.AckReject)
			p.close()
			p.logged(saysLeftAtClose)
		},
		"its lock is lost with the share session": func(p *program) {
			p.receive()
			p.inject(kmsg.ShareFetch, faultnet.Answer, 1, kerr.ShareSessionNotFound.Code)
			p.pollInVain(time.Second)
			p.work(time.Minute)
			require.Len(p, p.said.Lines("a record from an earlier Poll has lost its lock"), 1)
		},
		"not if Close interrupts a batch": func(p *program) {
			a, _ := p.receive()
			a.Ack(kgo.AckAccept)
			p.pollInVain(0) // as after SIGTERM
			p.close()
			p.logged()
		},
	})
}

func TestMarkWithoutEffectIsReported(t *testing.T) {
	runPrograms(t, map[string]func(*program){
		"reject in a transaction, with OnAcks": func(p *program) {
			a, b := p.receive(shareconsumer.OnAcks(func(shareconsumer.AckResults) {}))
			p.begin(a, b)
			a.Ack(kgo.AckReject)
			p.commit()
			p.logged(saysStaged)
		},
		"accept in a transaction": func(p *program) {
			a, b := p.receive()
			p.begin(a, b)
			a.Ack(kgo.AckAccept)
			p.logged(saysStaged)
			p.abort()
			p.poll(p.c, 2)
		},
		"reject after the commit": func(p *program) {
			a, b := p.receive()
			p.begin(a, b)
			p.commit()
			a.Ack(kgo.AckReject)
			p.logged(saysSecondMark)
		},
		"not a deferred release after the commit": func(p *program) {
			a, b := p.receive()
			p.begin(a, b)
			p.commit()
			p.c.MarkAcks(kgo.AckRelease, a, b)
			p.pollInVain(time.Minute)
			p.logged()
		},
		"not a deferred release after a mark": func(p *program) {
			a, b := p.receive()
			a.Ack(kgo.AckAccept)
			b.Ack(kgo.AckReject)
			p.c.MarkAcks(kgo.AckRelease, a, b)
			p.pollInVain(time.Minute)
			p.logged()
		},
		"release after an implicit accept": func(p *program) {
			a, _ := p.receive(shareconsumer.ImplicitAcks())
			p.pollInVain(time.Second)
			a.Ack(kgo.AckRelease)
			p.logged(saysSecondMark)
		},
		"reject after a flushed release": func(p *program) {
			a, _ := p.receive()
			a.Ack(kgo.AckRelease)
			p.flush(p.c)
			a.Ack(kgo.AckReject)
			p.logged(saysSecondMark)
		},
		"accept after ReleaseOnAbort": func(p *program) {
			a, b := p.receive(shareconsumer.ReleaseOnAbort())
			p.begin(a, b)
			p.abort()
			b.Ack(kgo.AckRelease)
			p.logged()
			a.Ack(kgo.AckAccept)
			p.logged(saysSecondMark)
		},
		"not a repeated mark": func(p *program) {
			a, b := p.receive()
			p.begin(b)
			p.commit()
			p.c.MarkAcks(kgo.AckAccept, a, a, b)
			p.c.MarkAcks(kgo.AckRenew, a, b)
			p.logged()
		},
		"not a release after Abort": func(p *program) {
			a, b := p.receive()
			p.begin(a)
			p.abort()
			p.c.MarkAcks(kgo.AckRelease, a, b)
			p.poll(p.c, 2)
			p.logged()
		},
	})
}

func TestReleaseAfterErrDuplicateIsNotReported(t *testing.T) {
	on(t, testkit.Embedded, func(k *kit) {
		p := newProgram(k, true)
		a, b := p.receive()
		p.emb.LoseShareState(p.group)
		other, s := p.consumer(p.opts...), p.session("other")
		require.NoError(p, s.Begin(p.Ctx()))
		p.stage(other, s, p.poll(other, 2)...)
		require.NoError(p, s.Commit(p.Ctx()))
		p.begin(a, b)
		require.ErrorIs(p, p.s.Commit(p.Ctx()), shareconsumer.ErrDuplicate)
		p.abort()
		p.c.MarkAcks(kgo.AckRelease, a, b)
		p.logged()
	})
}

func TestUnfinishedLastDeliveryIsReported(t *testing.T) {
	runPrograms(t, map[string]func(*program){
		"released": func(p *program) {
			p.inDelivery(5).Ack(kgo.AckRelease)
			p.work(time.Second)
			p.loggedLoss()
		},
		"released by Close": func(p *program) {
			p.inDelivery(5)
			p.close()
			p.loggedLoss()
		},
		"released by ReleaseOnAbort": func(p *program) {
			p.begin(p.inDelivery(5, shareconsumer.ReleaseOnAbort()))
			p.abort()
			p.loggedLoss()
		},
		"released by a pause": func(p *program) {
			p.begin(p.inDelivery(5))
			p.abort()
			p.logged()
			p.c.PauseFetchTopics(p.Topic)
			p.loggedLoss()
		},
		"aborted after its lock expired": func(p *program) {
			p.begin(p.inDelivery(5))
			p.work(31 * time.Second)
			p.abort()
			p.loggedLoss()
		},
		"not if it is committed after its lock expired": func(p *program) {
			p.begin(p.inDelivery(5))
			p.work(39 * time.Second) // almost always with a search for dropped records after the expiry
			p.commit()
			p.close()
			p.logged()
		},
	})
}

func TestConsumerLearnsTheDeliveryLimit(t *testing.T) {
	for _, hasClaimLog := range []bool{false, true} {
		for _, limit := range []int{2, 7} {
			t.Run(fmt.Sprintf("limit %d, claim log %t", limit, hasClaimLog), func(t *testing.T) {
				on(t, testkit.Embedded, func(k *kit) {
					p := newProgram(k, hasClaimLog)
					p.config("share.delivery.count.limit", strconv.Itoa(limit))
					p.inDelivery(int32(limit)).Ack(kgo.AckRelease)
					p.work(time.Second)
					p.loggedLoss()
				})
			})
		}
	}
}

func TestUnreadableRecordsAreReported(t *testing.T) {
	embedded(t, func(k *kit) {
		p := newProgram(k, false)
		a, b := p.receive()
		p.c.MarkAcks(kgo.AckAccept, a, b)
		damage := p.damage(func(batch, _ []byte) []byte { return batch[:len(batch)-1] })
		defer damage.Remove()
		p.write("c")
		batch, err := p.c.Poll(p.Ctx(), 0)
		require.NoError(p, err)
		require.Len(p, batch.Errs, 1)
		p.logged(saysUnreadable)
	})
}

// loggedLoss asserts that the program was warned of a last delivery, unless its claim log brings the record back.
func (p *program) loggedLoss() {
	p.Helper()
	if p.hasClaims {
		p.logged()
	} else {
		p.logged(saysLastDelivery)
	}
}

package loop

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/claimlog"
	"github.com/ktxn/ktxn/internal/link"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// ShareConfig says how a share group is read.
type ShareConfig struct {
	Group    string
	ClaimLog string // the topic, or ""
	Opts     []shareconsumer.Opt
	// EndsAtLoss ends the member if a record has had its last delivery and there is no dead
	// letter topic.
	EndsAtLoss bool
	// ErrorsOf, if set, returns what the error of a batch says of single records.
	ErrorsOf func(Batch[*shareconsumer.Record]) map[*shareconsumer.Record]error
}

// Share is a share group as a source. Kept records stay locked, and the consumer renews their locks.
type Share struct {
	Consumer *shareconsumer.Consumer

	m             *Member[*shareconsumer.Record]
	cfg           ShareConfig
	deliveryLimit int32          // of the group, as last answered; 0: unknown
	peekedAt      time.Time      // by PeekBehind
	background    sync.WaitGroup // ends with the member's Ctx
}

// NewShare does no I/O.
func NewShare(m *Member[*shareconsumer.Record], cfg ShareConfig) (*Share, error) {
	opts := append([]shareconsumer.Opt{shareconsumer.AutoRenew()}, cfg.Opts...)
	if cfg.ClaimLog != "" {
		opts = append(opts, shareconsumer.ClaimLog(cfg.ClaimLog))
	}
	c, err := shareconsumer.New(m.Client, cfg.Group, opts...)
	if err != nil {
		return nil, err
	}
	return &Share{Consumer: c, m: m, cfg: cfg}, nil
}

// defaultClaimLog is the topic that is used if it exists.
const defaultClaimLog = "ktxn-claims"

// FindClaimLog returns the topic of the claim log: the named one, else the default if it exists, else
// "".
func FindClaimLog(ctx context.Context, nc *netclient.Client, named string) (string, error) {
	if named != "" {
		return named, nil
	}
	ok, err := claimlog.Exists(ctx, link.Transport(nc), defaultClaimLog)
	if !ok || err != nil {
		return "", err
	}
	return defaultClaimLog, nil
}

// CheckTransactional returns an error if acknowledgements cannot be part of a transaction.
func (s *Share) CheckTransactional() error {
	m := s.m
	if s.cfg.ClaimLog != "" {
		return nil
	}
	for failures := 1; ; failures++ {
		ok, err := m.Client.Supports(m.Ctx, netclient.TxnShareAcks)
		switch {
		case err == nil && !ok:
			return fmt.Errorf("%w; on released brokers, make a claim log: call shareconsumer.CreateClaimLog for the topic %s, or for the one that the configuration names", shareconsumer.ErrTransactionalAcksUnsupported, defaultClaimLog)
		case err == nil, m.IsPermanent(err), m.Ctx.Err() != nil:
			return err
		}
		m.reportAndPause(m.Ctx, &m.Work, Failure{Op: "look for capabilities", Err: err, Backoff: m.Backoff(failures)})
	}
}

// Poll returns nothing while MaxKept records are kept: other members may be able to process new ones.
func (s *Share) Poll(ctx context.Context, limit int) ([]*shareconsumer.Record, error) {
	if s.m.KeptRecords() >= MaxKept {
		<-ctx.Done()
		return nil, nil
	}
	polled, err := s.Consumer.Poll(ctx, limit)
	if s.deliveryLimit == 0 { // when the last delivery ends in an outage, no broker answers
		s.learnDeliveryLimit(polled.Records)
	}
	for _, e := range polled.Errs {
		s.m.Worker.Failed(Failure{Op: "poll", Err: e})
	}
	return polled.Records, err
}

// AsRead decodes the records again.
func (*Share) AsRead(recs []*shareconsumer.Record) []*kgo.Record {
	read := make([]*kgo.Record, len(recs))
	for i, rec := range AsRead(recs) {
		read[i] = rec.Record
	}
	return read
}

// Sort does nothing: a share group has no order.
func (*Share) Sort([]*shareconsumer.Record) {}

// Acknowledge stages the acknowledgements. After an abort the consumer returns the records again, and
// DropLost removes the kept ones.
func (s *Share) Acknowledge(ctx context.Context, session *txnsession.Session) error {
	p := &s.m.Pending
	acks, reject := shareconsumer.Accept(p.Accept...), p.Reject
	if p.last {
		reject = StillLocked(reject) // one without a lock would fail the transaction, and its dead letter with it
	}
	for _, rec := range reject {
		acks = append(acks, shareconsumer.Ack{Record: rec, Status: s.AckOfRejected()})
	}
	return s.Consumer.AcknowledgeTransactionally(ctx, session, acks...)
}

// Settle does nothing: the session tells the consumer.
func (*Share) Settle(txnsession.Verdict) {}

// AckOfRejected returns how rejected records are acknowledged. Those with a dead letter
// are accepted: from Kafka 4.4 on a group can have a dead letter topic of its own, and
// the broker would write there whatever is rejected, a second time.
func (s *Share) AckOfRejected() kgo.AckStatus {
	if s.m.DeadLetterTopic != "" {
		return kgo.AckAccept
	}
	return kgo.AckReject
}

// SendAcks sends the acknowledgements that are marked, instead of leaving them to the
// next fetch. If it can't in time, the records come back when their locks end.
func (s *Share) SendAcks() {
	ctx, cancel := s.m.cleanUp()
	defer cancel()
	_, _ = s.Consumer.FlushAcks(ctx)
}

// KeptFor returns when the first lock of a kept record is about to end.
func (s *Share) KeptFor() (least time.Duration, ok bool) {
	for _, b := range s.m.Kept {
		for _, rec := range b.Records {
			if left, _ := link.LockLeft(rec); !ok || left < least {
				least, ok = left, true
			}
		}
	}
	return least, ok
}

// DropLost also releases kept records just before their locks end, where no lock can be
// renewed. Released any sooner, with each back-off say, they would use up their
// deliveries in seconds, and an outage would lose them.
func (s *Share) DropLost() error {
	var expiring []Batch[*shareconsumer.Record]
	gone := make(map[*shareconsumer.Record]bool)
	for _, b := range s.m.Kept {
		var release []*shareconsumer.Record
		for _, rec := range b.Records {
			locked := link.Held(rec)
			left, lost := link.LockLeft(rec)
			if lost || left <= 0 && locked {
				release = append(release, rec)
			}
			if lost || left <= 0 || !locked { // the consumer returns the others again, if at all
				gone[rec] = true
			}
		}
		if len(release) > 0 {
			expiring = append(expiring, Batch[*shareconsumer.Record]{Records: release, Err: b.Err})
		}
	}
	if len(gone) > 0 {
		s.m.RemoveKept(func(rec *shareconsumer.Record) bool { return gone[rec] })
	}
	if len(expiring) == 0 {
		return nil
	}
	return s.release(expiring)
}

// drainLimit bounds the wait for a fetch in flight when the member ends. The broker answers
// it within fetch.max.wait.ms.
const drainLimit = 2 * time.Second

// ReleaseAll also releases the records that the consumer has fetched and no Poll has returned.
func (s *Share) ReleaseAll() error {
	ctx, cancel := context.WithTimeout(s.m.cleanUpCtx, drainLimit)
	defer cancel()
	// After an abort the consumer has the staged records again, and Drain returns them.
	s.m.RemoveKept(func(rec *shareconsumer.Record) bool {
		held := link.Held(rec)
		_, lost := link.LockLeft(rec)
		return !held && !lost
	})
	s.m.Keep(link.Drain(ctx, s.Consumer).([]*shareconsumer.Record), errEnded)
	kept := s.m.Kept
	s.m.Kept = nil
	return s.release(kept)
}

// Close closes the consumer, which releases all records that are still locked.
func (s *Share) Close() {
	s.m.stop()
	s.background.Wait()
	ctx, cancel := s.m.cleanUp()
	defer cancel()
	if err := s.Consumer.Close(ctx); err != nil {
		// The locks end by themselves.
		s.m.tc.Logger().Log(kgo.LogLevelWarn, "unable to close the share consumer cleanly", append(slices.Clip(s.m.Keyvals), "err", err)...)
	}
}

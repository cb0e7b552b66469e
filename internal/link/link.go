package link

import (
	"context"
	"time"

	"github.com/ktxn/ktxn/internal/shareack"
	"github.com/ktxn/ktxn/internal/transport"
)

var (
	// Transport returns the machinery of a *netclient.Client. Set by netclient.
	Transport func(netclient any) *transport.Client

	// Attach returns the one value that is attached to a *txnsession.Session;
	// make makes it at the first call. Set by txnsession.
	Attach func(session any, make func() any) any

	// SwapProducer sets the producer that a *txnsession.Session closes with itself to
	// next, if that is old, and returns the one that the session has then. Each may be
	// nil. It fails once the session's Close has begun. Set by txnsession.
	SwapProducer func(session any, old, next Closer) (Closer, error)

	// Enlist joins a txnsession.Participant to the open transaction of a
	// *txnsession.Session in PhaseSend and returns its *txnsession.Txn. It is
	// as Session.Enlist, but the context of a PhaseWork Flush passes the gate
	// that is closed to other callers by then. Its errors name "produce" as the
	// call that failed. Set by txnsession.
	Enlist func(ctx context.Context, session, participant any) (txn any, err error)

	// AddShareAcks adds acknowledgements to the open transaction of a
	// *txnsession.Session and enlists a txnsession.Participant in PhaseVerify, which
	// has the last look at them. Set by txnsession.
	AddShareAcks func(ctx context.Context, session, participant any, acks *shareack.Work) error

	// OnNoRenewals returns a shareconsumer.Opt that has fn called, instead of a
	// line in the log, once a consumer with AutoRenew finds that no locks are
	// renewed. Set by shareconsumer.
	OnNoRenewals func(fn func(why error)) (opt any)

	// StrictIfPossible returns a shareconsumer.Opt like MaxRecordsStrict, which older
	// brokers ignore. Set by shareconsumer.
	StrictIfPossible func() (opt any)

	// ClaimLogOf checks a []shareconsumer.Opt, and returns the topic of its ClaimLog, if
	// any. Set by shareconsumer.
	ClaimLogOf func(opts any) (string, error)

	// LoopSession returns a txnsession.Opt for a session of txnloop. It takes turns with
	// another one, and so need not ask for its last markers. And other members abort its
	// transaction if it dies, so that a long timeout needs no warning. Set by txnsession.
	LoopSession func() (opt any)

	// Held reports whether a *shareconsumer.Record that Poll has returned is
	// locked, as far as is known, and neither acknowledged nor to be returned by
	// Poll again. Set by shareconsumer.
	Held func(record any) bool

	// AsRead returns each of the records, a []*shareconsumer.Record, as it was
	// read, whatever the application has made of the given one since: with the
	// original topic, partition and offset, and in fields that may be changed
	// again. It has the same lock: to acknowledge either acknowledges both. A
	// record that no Poll has returned is returned as it is. Set by shareconsumer.
	AsRead func(records any) any

	// LockLeft returns how long a *shareconsumer.Record that Poll has returned can
	// still be kept: until a tenth of its lock is left, which never comes while the
	// locks are renewed. lost is true if the lock ended while the application had
	// the record. Set by shareconsumer.
	LockLeft func(record any) (left time.Duration, lost bool)

	// Drain has a *shareconsumer.Consumer fetch no more and returns the records that
	// no Poll has returned, as []*shareconsumer.Record. ctx limits the wait for a
	// fetch under way. Set by shareconsumer.
	Drain func(ctx context.Context, consumer any) any
)

// Closer is what a session closes with itself.
type Closer interface {
	Close(ctx context.Context) error
}

// NewPartitionsHolder is a txnsession.Participant that can put off partitions which
// are new to the transaction.
//
// It prevents this under the new rules: a Produce has a broker add its partition to the
// transaction; at the same time a TxnOffsetCommit has another broker add the group's;
// the coordinator can add one at a time and refuses the other, which is repeated after
// a back-off.
type NewPartitionsHolder interface {
	// HoldNewPartitions returns when no request with such partitions is in flight.
	// No other is sent until release is called, or half a second has passed.
	HoldNewPartitions(ctx context.Context) (release func())
}

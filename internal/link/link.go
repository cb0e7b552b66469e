package link

import (
	"context"

	"github.com/ktxn/ktxn/internal/shareack"
	"github.com/ktxn/ktxn/internal/transport"
)

var (
	// Transport returns the transport underlying a *netclient.Client. Set by netclient.
	Transport func(netclient any) *transport.Client

	// Attach returns the single value attached to a *txnsession.Session, calling make to
	// create it on first use. Set by txnsession.
	Attach func(session any, make func() any) any

	// SwapProducer compares and swaps the producer that is closed along with a
	// *txnsession.Session: if it is old, it becomes next. It returns the session's producer
	// after the call. Any of the three may be nil. It fails once the session has started
	// closing. Set by txnsession.
	SwapProducer func(session any, old, next Closer) (Closer, error)

	// Enlist adds a txnsession.Participant to the open transaction of a *txnsession.Session
	// in PhaseSend and returns its *txnsession.Txn. It is like Session.Enlist, except that
	// a caller with the context of a PhaseWork Flush may pass the closed gate. Its errors
	// report "produce" as the failed operation. Set by txnsession.
	Enlist func(ctx context.Context, session, participant any) (txn any, err error)

	// AddShareAcks adds acknowledgements to the open transaction of a *txnsession.Session
	// and enlists a txnsession.Participant in PhaseVerify to run their pre-commit check.
	// Set by txnsession.
	AddShareAcks func(ctx context.Context, session, participant any, acks *shareack.Work) error

	// LoopSession returns a txnsession.Opt for txnloop's sessions. Such a session
	// alternates with another, so it need not poll for the markers of its previous
	// transaction. It also does not warn about a long timeout, because other members abort
	// its transaction if it dies. Set by txnsession.
	LoopSession func() (opt any)

	// AsRead takes a []*shareconsumer.Record and returns each record as it was fetched,
	// with its original topic, partition and offset, even if the application has since
	// modified it. The fields of a returned record may be modified in turn. It shares the
	// given record's lock: acknowledging either acknowledges both. A record that did not
	// come from Poll is returned unchanged. Set by shareconsumer.
	AsRead func(records any) any
)

// Closer is a resource that is closed along with its session.
type Closer interface {
	Close(ctx context.Context) error
}

// NewPartitionsHolder is a txnsession.Participant that can delay writes to partitions that
// are not yet in the transaction.
//
// This avoids a race with transaction version 2 (TV2): a Produce causes one broker to add
// its partition to the transaction while a TxnOffsetCommit causes another to add the
// group's offsets partition. The coordinator handles one addition at a time and rejects the
// other, which is retried only after a backoff.
type NewPartitionsHolder interface {
	// HoldNewPartitions blocks until no request with new partitions is in flight. Further
	// such requests are delayed until release is called or half a second has passed.
	HoldNewPartitions(ctx context.Context) (release func())
}

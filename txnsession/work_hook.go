package txnsession

import (
	"context"
)

// TxnRecord is a record that a transaction produces or consumes.
type TxnRecord struct {
	// Group is the group from which the record is consumed, or "" if it is produced.
	Group string
	// Topic, Partition and Offset are its position. Offset is -1 if it could not be written.
	Topic     string
	Partition int32
	Offset    int64
	// Context has the values of the record's Context, such as its span. It is never nil.
	Context context.Context
}

// HookTxnRecord tells a tracer which records belong to a session's open transaction. It is called
// before a produced record's promise, and when a share consumer or a loop adds a consumed record's
// acknowledgement or offset. [Session.SendOffsets] alone names no records. If the session fails or is
// closed, a call may follow the transaction's [HookTxnEnd].
//
// Register it like [HookStateChange]. It must be fast and safe for concurrent use, and must not call
// the session's methods that block.
type HookTxnRecord interface {
	// OnTxnRecord is passed the session and one record of its transaction.
	OnTxnRecord(s *Session, r TxnRecord)
}

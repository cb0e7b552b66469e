package coordinator

import "math"

// Identity is a producer ID and epoch, which are read and written together.
type Identity struct {
	ID    int64
	Epoch int16
}

// NoIdentity is the identity of a session that has not been initialized.
var NoIdentity = Identity{-1, -1}

// LastEpoch is the highest epoch that a transaction may have (KIP-890).
const LastEpoch = math.MaxInt16 - 1

// LeadsTo reports whether ending a transaction with this identity may have left the
// coordinator with the identity now: the next epoch, or a new producer ID after the last
// one.
func (id Identity) LeadsTo(now Identity) bool {
	if now.ID != id.ID {
		return now.Epoch == 0 && id.Epoch == LastEpoch
	}
	return now.Epoch == id.Epoch+1
}

// SkipsTo reports whether now has the same producer ID, and the epoch after the next.
func (id Identity) SkipsTo(now Identity) bool {
	return now.ID == id.ID && int(now.Epoch) == int(id.Epoch)+2
}

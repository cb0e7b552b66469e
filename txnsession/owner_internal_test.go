package txnsession

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
)

func TestOwnerOfTheTransactionalID(t *testing.T) {
	state := func(s string, id int64, epoch int16) txnState {
		return txnState{State: s, ProducerID: id, ProducerEpoch: epoch}
	}
	tv2 := func(id int64, epoch int16) claim {
		return claim{held: identity{ID: id, Epoch: epoch}, tv2: true, lostInit: noLostInit}
	}
	preTV2 := func(mayBeOpen, notCommitted bool) claim {
		return claim{held: identity{ID: 7, Epoch: 3}, mayBeOpen: mayBeOpen, notCommitted: notCommitted, lostInit: noLostInit}
	}
	afterLostInit := claim{held: identity{ID: 7, Epoch: 3}, tv2: true, lostInit: lostInit{sent: identity{ID: 7, Epoch: 3}}}
	for _, c := range []struct {
		name string
		held claim
		st   txnState
		err  error
		want owner
	}{
		{"our transaction is open", tv2(7, 3), state("Ongoing", 7, 3), nil, ownerUs},
		{"our transaction was committed", tv2(7, 3), state("CompleteCommit", 7, 4), nil, ownerUs},
		{"our transaction timed out", tv2(7, 3), state("PrepareAbort", 7, 4), nil, ownerUs},
		{"our transaction has ended, and the broker forgets how", claim{held: identity{ID: 7, Epoch: 3}, tv2: true, registered: true, lostInit: noLostInit}, state("Empty", 7, 4), nil, ownerUs},
		{"somebody has initialized", tv2(7, 3), state("Empty", 7, 4), nil, ownerOther},
		{"and works", tv2(7, 3), state("Ongoing", 7, 4), nil, ownerOther},
		{"and has committed", tv2(7, 3), state("CompleteCommit", 7, 5), nil, ownerOther},
		{"and has exhausted the epochs", tv2(7, 3), state("CompleteCommit", 8, 0), nil, ownerOther},
		{"our transaction was the last of its producer ID", tv2(7, 32766), state("CompleteCommit", 8, 0), nil, ownerUs},
		{"the response is older than what we hold", tv2(7, 3), state("CompleteCommit", 7, 2), nil, ownerUnclear},
		{"forgotten", tv2(7, 3), txnState{}, kerr.TransactionalIDNotFound, ownerNobody},
		{"our own Initialize has got no response", afterLostInit, state("Empty", 7, 4), nil, ownerUnclear},
		{"nor has the end before it", claim{held: identity{ID: 7, Epoch: 3}, tv2: true, mayBeOpen: true, lostInit: lostInit{sent: identity{ID: 7, Epoch: 3}}}, state("Empty", 7, 5), nil, ownerUnclear},
		{"TV0: our transaction timed out", preTV2(true, true), state("CompleteAbort", 7, 4), nil, ownerUs},
		{"TV0: and is about to be aborted", preTV2(true, true), state("Ongoing", 7, 4), nil, ownerUnclear},
		{"TV0: ours timed out, or somebody aborted after its commit", preTV2(true, false), state("CompleteAbort", 7, 4), nil, ownerUnclear},
		{"TV0: somebody has aborted, we had nothing open", preTV2(false, false), state("CompleteAbort", 7, 4), nil, ownerOther},
		{"TV0: somebody has committed", preTV2(true, true), state("CompleteCommit", 7, 4), nil, ownerOther},
		{"TV0: somebody found ours open", preTV2(true, true), state("Empty", 7, 5), nil, ownerOther},
		{"no response", tv2(7, 3), txnState{}, errors.New("no response"), ownerUnclear},
	} {
		require.Equal(t, c.want, c.held.owner(c.st, c.err), c.name)
	}
}

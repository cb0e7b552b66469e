package torture

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The account of a transaction has its own calls, those of the one before it, and what
// was done to the nodes from shortly before that on, in the order of time.
func TestAccount(t *testing.T) {
	at := func(seconds int, text string) moment {
		return moment{time.Unix(0, 0).Add(time.Duration(seconds) * time.Second), text}
	}
	l := &ledger{id: "id-1", calls: []call{
		{at(100, "too old"), 5}, {at(200, "Commit"), 6}, {at(210, "Begin"), 7}, {at(220, "Commit"), 7}, {at(230, "too new"), 8},
	}}
	r := &run{nodes: []moment{at(150, "long before"), at(180, "node 1 is frozen"), at(215, "node 1 wakes"), at(225, "afterwards")}}
	require.Equal(t, `
  transactional id id-1
  00:03:00.000  node 1 is frozen
  00:03:20.000  transaction 6: Commit
  00:03:30.000  transaction 7: Begin
  00:03:35.000  node 1 wakes
  00:03:40.000  transaction 7: Commit`, r.account(l, 7))
	require.Equal(t, "\n  transactional id id-1", r.account(l, 70), "no such transaction")
}

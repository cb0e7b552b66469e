package torture

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A transaction's timeline has its own calls, its predecessor's, and the node faults since
// shortly before those, in chronological order.
func TestTimeline(t *testing.T) {
	at := func(seconds int, text string) moment {
		return moment{time.Unix(0, 0).Add(time.Duration(seconds) * time.Second), text}
	}
	l := &ledger{id: "id-1", calls: []call{
		{at(100, "too old"), 5}, {at(200, "Commit"), 6}, {at(210, "Begin"), 7}, {at(220, "Commit"), 7}, {at(230, "too new"), 8},
	}}
	r := &run{nodes: []moment{at(150, "long before"), at(180, "node 1 is frozen"), at(215, "node 1 wakes"), at(225, "afterwards")}}
	require.Equal(t, `
  transactional ID id-1
  00:03:00.000  node 1 is frozen
  00:03:20.000  transaction 6: Commit
  00:03:30.000  transaction 7: Begin
  00:03:35.000  node 1 wakes
  00:03:40.000  transaction 7: Commit`, r.timeline(l, 7))
	require.Equal(t, "\n  transactional ID id-1", r.timeline(l, 70), "no such transaction")
}

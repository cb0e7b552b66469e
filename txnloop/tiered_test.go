package txnloop_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// emptyFetches affects only the fetches of a search. The consumer's have a session.
func emptyFetches(times int) faultnet.Fault {
	return faultnet.EmptyFetches(times, func(req *kmsg.FetchRequest) bool { return req.SessionEpoch < 0 })
}

// Fetches are empty both if compaction has removed the log's last records, and while tiered storage is slow. Offsets 7
// to 9 are recent enough, and the log ends at 10.
func TestSearchForAStartTimeSkipsEmptyFetchesOnlyOnTheLeadersOwnDisk(t *testing.T) {
	for name, c := range map[string]struct {
		versions *kversion.Versions
		faults   []faultnet.Fault
		want     int64
	}{
		"slow tiered storage":              {kversion.V3_9_0(), []faultnet.Fault{emptyFetches(20), faultnet.TieredBelow(1)}, 7},
		"tiered storage that stays slow":   {kversion.V3_9_0(), []faultnet.Fault{emptyFetches(faultnet.Forever), faultnet.TieredBelow(1)}, 0},
		"compaction":                       {kversion.V3_9_0(), []faultnet.Fault{emptyFetches(2), faultnet.TieredBelow(0)}, 10},
		"compaction before ListOffsets v8": {kversion.V3_0_0(), []faultnet.Fault{emptyFetches(2)}, 10},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, limitedTo(c.versions), 1, func(k *kit) {
				start := kgo.NewOffset().AfterMilli(time.Now().Add(-330 * time.Second).UnixMilli())
				require.Equal(k, c.want, k.resolveStart(start, append(c.faults, faultnet.TimeLookupsFindNothing())...))
			})
		})
	}
}

package txnloop_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// emptyFetches removes the records from the fetches of a search. It leaves the consumer's alone, which wait for data.
func emptyFetches(times int) faultnet.Fault {
	return faultnet.Fault{
		Key: int16(kmsg.Fetch), Node: faultnet.Any, Times: times, Action: faultnet.Rewrite,
		Match: func(r faultnet.Request) bool {
			req, _ := r.Decode()
			return req.(*kmsg.FetchRequest).MaxWaitMillis == 0
		},
		Edit: func(_ kmsg.Request, resp kmsg.Response) {
			resp.(*kmsg.FetchResponse).Topics[0].Partitions[0].RecordBatches = nil
		},
	}
}

// tieredBelow reports that the leader's own disk begins at an offset.
func tieredBelow(offset int64) faultnet.Fault {
	return faultnet.Fault{
		Key: int16(kmsg.ListOffsets), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
		Match: func(r faultnet.Request) bool {
			req, _ := r.Decode()
			return req.(*kmsg.ListOffsetsRequest).Topics[0].Partitions[0].Timestamp == request.EarliestLocal
		},
		Edit: func(_ kmsg.Request, resp kmsg.Response) {
			resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].Offset = offset
		},
	}
}

// Fetches are empty both if compaction has removed the log's last records, and while tiered storage is slow. Offsets 7
// to 9 are recent enough, and the log ends at 10.
func TestSearchForAStartTimeSkipsEmptyFetchesOnlyOnTheLeadersOwnDisk(t *testing.T) {
	for name, c := range map[string]struct {
		versions *kversion.Versions
		faults   []faultnet.Fault
		want     int64
	}{
		"slow tiered storage":              {kversion.V3_9_0(), []faultnet.Fault{emptyFetches(20), tieredBelow(1)}, 7},
		"tiered storage that stays slow":   {kversion.V3_9_0(), []faultnet.Fault{emptyFetches(faultnet.Forever), tieredBelow(1)}, 0},
		"compaction":                       {kversion.V3_9_0(), []faultnet.Fault{emptyFetches(2), tieredBelow(0)}, 10},
		"compaction before ListOffsets v8": {kversion.V3_0_0(), []faultnet.Fault{emptyFetches(2)}, 10},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, limitedTo(c.versions), 1, func(k *kit) {
				start := kgo.NewOffset().AfterMilli(time.Now().Add(-330 * time.Second).UnixMilli())
				require.Equal(k, c.want, k.resolveStart(start, true, c.faults...))
			})
		})
	}
}

package txnloop_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txntest"
)

func isMaxTimestamp(r faultnet.Request) bool {
	req, _ := r.Decode()
	return req.(*kmsg.ListOffsetsRequest).Topics[0].Partitions[0].Timestamp == -3
}

// listsOldestAsNewest responds to a request for the highest timestamp as Kafka does before ListOffsets v7.
func listsOldestAsNewest(oldest time.Time) faultnet.Fault {
	return faultnet.Fault{
		Key: int16(kmsg.ListOffsets), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite, Match: isMaxTimestamp,
		Edit: func(req kmsg.Request, resp kmsg.Response) {
			if req.GetVersion() < 7 {
				p := &resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
				p.ErrorCode = 0
				p.Offset = 0
				p.Timestamp = oldest.UnixMilli()
			}
		},
	}
}

// Offsets 0 to 9 are from 12 to 3 minutes old. Kafka 2.8 has ListOffsets v6, and Kafka 3.0 has v7.
func TestLookbackCountsFromNowBeforeListOffsetsV7(t *testing.T) {
	compacted := []faultnet.Fault{faultnet.TimeLookupsFindNothing()}
	for name, c := range map[string]struct {
		versions *kversion.Versions
		faults   []faultnet.Fault
		want     int64
	}{
		"v6":            {kversion.V2_8_0(), nil, 7},
		"v6, compacted": {kversion.V2_8_0(), compacted, 7},
		"v7":            {kversion.V3_0_0(), nil, 4},
		"v7, compacted": {kversion.V3_0_0(), compacted, 4},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, limitedTo(c.versions), 1, func(k *kit) {
				require.Equal(k, c.want, k.resolveStart(kgo.LookbackOffset(330*time.Second), c.faults...))
			})
		})
	}
}

// If the loop took the oldest timestamp for the newest, it would conclude that all records precede the start time.
func TestStartTimeInACompactedTopicSkipsNoRecordBeforeListOffsetsV7(t *testing.T) {
	on(t, limitedTo(kversion.V2_8_0()), 1, func(k *kit) {
		start := time.Now().Add(-330 * time.Second)
		require.EqualValues(k, 7, k.resolveStart(kgo.NewOffset().AfterMilli(start.UnixMilli()), faultnet.TimeLookupsFindNothing()))
	})
}

func limitedTo(versions *kversion.Versions) []setup {
	return []setup{{name: "cooperative", cluster: []txntest.Opt{txntest.KfakeOpts(kfake.MaxVersions(versions))}}}
}

// resolveStart writes ten records that are from 12 to 3 minutes old, and returns the offset at which a new group starts.
func (k *kit) resolveStart(start kgo.Offset, faults ...faultnet.Fault) int64 {
	oldest := time.Now().Add(-12 * time.Minute)
	for i := range 10 {
		r := &kgo.Record{Topic: k.in, Value: fmt.Append(nil, i), Timestamp: oldest.Add(time.Duration(i) * time.Minute)}
		require.NoError(k, k.raw.ProduceSync(k.Context(), r).FirstErr())
	}
	p := k.process()
	injected := []*faultnet.Injection{p.net.Inject(listsOldestAsNewest(oldest))}
	for _, fault := range faults {
		injected = append(injected, p.net.Inject(fault))
	}
	p.run(k.consumerGroup(kgo.ConsumeStartOffset(start)), retriable(k.failing(func(int) bool { return true })))
	p.awaitPartitions(1)
	for _, fault := range injected {
		require.Positive(k, fault.Hits())
	}
	return k.committed(0)
}

package producer_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

func TestCommitAddsAPartitionAgainOnlyIfItsAddMayHaveFailed(t *testing.T) {
	for name, test := range map[string]struct {
		fault faultnet.Fault
		adds  int
	}{
		"the coordinator fails":   {faultnet.Fault{Action: faultnet.Answer, Code: kerr.NotEnoughReplicas.Code}, 1},
		"no response":             {faultnet.Fault{Action: faultnet.CutAfter}, 1},
		"the coordinator is busy": {faultnet.Fault{Action: faultnet.Answer, Code: kerr.ConcurrentTransactions.Code}, 0},
		"the topic is new":        {faultnet.Fault{Action: faultnet.Answer, Code: kerr.UnknownTopicOrPartition.Code}, 0},
		"a later batch fails":     {faultnet.Fault{Action: faultnet.CutAfter, Skip: 1}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			onBrokers(t, 1, func(t *testing.T, k *spread) {
				test.fault.Key = int16(kmsg.Produce)
				test.fault.Node = faultnet.Any
				failing := k.Net.Inject(test.fault)
				require.NoError(t, k.s.Begin(k.Ctx()))
				for range 2 {
					require.NoError(t, k.p.ProduceSync(k.Ctx(), k.oneEach("v")...).FirstErr())
				}
				require.NoError(t, k.s.Commit(k.Ctx()))
				require.Equal(t, 1, failing.Hits())
				require.Len(t, k.registrations(), test.adds)
				require.Len(t, k.Committed(), 2)
			})
		})
	}
}

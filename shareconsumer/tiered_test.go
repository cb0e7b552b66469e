package shareconsumer_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
)

// A member that took the skipped offsets for empty would join, and later deliver their records as dropped ones.
func TestSlowTieredStorageDoesNotHideASkip(t *testing.T) {
	for name, c := range map[string]struct {
		emptyFetches int
		want         string
	}{
		"slow for a while": {20, "ktxn claims skip"},
		"slow for good":    {faultnet.Forever, "tiered storage"},
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.order(1)
				s.acceptAll(s.member())
				s.order(3)
				s.moveTo(3)

				faults := faultnet.New(faultnet.WithDialer(testkit.DialerOf(t, s.Cluster.Opts())))
				t.Cleanup(faults.Close)
				topics, err := s.admin.ListTopics(t.Context(), "orders")
				require.NoError(t, err)
				isForOrders := func(req *kmsg.FetchRequest) bool { return req.Topics[0].TopicID == topics["orders"].ID }
				empty := faults.Inject(faultnet.EmptyFetches(c.emptyFetches, isForOrders))
				faults.Inject(faultnet.TieredBelow(3))
				nc, err := s.Cluster.NewClient(kgo.Dialer(faults.Dial))
				require.NoError(t, err)
				t.Cleanup(nc.Close)

				member := s.plain(nc, shareconsumer.ClaimLog(shopLog))
				require.ErrorContains(t, s.firstError(member), c.want)
				require.Zero(t, member.GroupMetadata().MemberEpoch)
				require.GreaterOrEqual(t, empty.Hits(), 20)
			})
		})
	}
}

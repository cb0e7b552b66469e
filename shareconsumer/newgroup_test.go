package shareconsumer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

func (s *shop) choose(name, value string) {
	require.NoError(s.T, shareconsumer.SetGroupConfig(s.T.Context(), s.Client, shopGroup, map[string]string{name: value}))
}

// writeAborted writes an order, and aborts it.
func (s *shop) writeAborted(value string) {
	session := s.Initialized("till")
	require.NoError(s.T, s.Begin(session, value).Flush(s.T.Context()))
	require.NoError(s.T, session.Abort(s.T.Context()))
}

func TestNewGroupReadsItsBacklogWithoutAbortedRecords(t *testing.T) {
	for name, join := range map[string]func(*shop) *shareconsumer.Consumer{
		"plain":            func(s *shop) *shareconsumer.Consumer { return s.plain(s.Client) },
		"with a claim log": func(s *shop) *shareconsumer.Consumer { return s.member() },
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.order(1)
				s.writeAborted("aborted")
				s.order(1)
				require.Equal(t, []string{"0", "1"}, s.acceptAll(join(s)))
			})
		})
	}
}

func TestChosenSettingsStay(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.choose("share.auto.offset.reset", "latest")
		s.choose("share.isolation.level", "read_uncommitted")
		changes := s.Cluster.Requests(int16(kmsg.IncrementalAlterConfigs))
		s.order(1)
		c := s.plain(s.Client)
		require.Empty(t, s.pollFor(time.Minute, c, accept))
		s.writeAborted("aborted")
		require.Equal(t, []string{"aborted"}, s.acceptAll(c))
		require.Equal(t, changes, s.Cluster.Requests(int16(kmsg.IncrementalAlterConfigs)))
	})
}

// Kafka forgets where such a group starts until it has an acknowledgement.
func TestLatestGroupWithAClaimLogStoresItsStart(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.choose("share.auto.offset.reset", "latest")
		s.order(1)
		require.Empty(t, s.acceptAll(s.member()))
		require.Equal(t, 1, s.Cluster.Requests(int16(kmsg.AlterShareGroupOffsets)))
		require.Equal(t, int64(1), s.startOffset())
		during := s.order(2)
		require.Equal(t, during, s.acceptAll(s.member()))
		require.Equal(t, 1, s.Cluster.Requests(int16(kmsg.AlterShareGroupOffsets)))
		require.Empty(t, s.said.Messages())
	})
}

// docs/reference/share-groups.md has the remedy.
func TestGroupWithProgressMustChooseItsStart(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.order(1)
		predecessor := s.plain(s.Client, shareconsumer.AssumeGroupIsSetUp())
		require.Empty(t, s.pollFor(time.Minute, predecessor, accept), "Kafka's default skips the backlog")
		s.order(1)
		require.Equal(t, []string{"1"}, s.acceptAll(predecessor))

		later := s.order(1)
		c := s.plain(s.Client)
		require.ErrorIs(t, s.firstError(c), shareconsumer.ErrGroupNotSetUp)
		require.ErrorContains(t, c.Err(), "--add-config share.auto.offset.reset=earliest,share.isolation.level=read_committed")
		require.Zero(t, c.GroupMetadata().MemberEpoch)

		s.choose("share.auto.offset.reset", "latest")
		require.Equal(t, later[0], string(s.next(c).Value))
		require.NoError(t, c.Err())
	})
}

func TestMissingLogOfAGroupWithProgressIsNotCreated(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.order(1)
		s.acceptAll(s.member())
		_, err := s.admin.DeleteTopic(t.Context(), shopLog)
		require.NoError(t, err)
		err = s.firstError(s.member())
		require.ErrorIs(t, err, shareconsumer.ErrClaimLogConfig)
		require.ErrorContains(t, err, "ktxn claims create")
	})
}

func TestMemberThatMayNotSetUpItsGroupReadsNothing(t *testing.T) {
	for name, tc := range map[string]struct {
		denied kmsg.Key
		code   *kerr.Error
		want   error
		remedy string
	}{
		"DESCRIBE_CONFIGS": {kmsg.DescribeConfigs, kerr.GroupAuthorizationFailed, shareconsumer.ErrGroupNotSetUp, "AssumeGroupIsSetUp"},
		"ALTER_CONFIGS":    {kmsg.IncrementalAlterConfigs, kerr.GroupAuthorizationFailed, shareconsumer.ErrGroupNotSetUp, "kafka-configs.sh"},
		"CREATE":           {kmsg.CreateTopics, kerr.TopicAuthorizationFailed, shareconsumer.ErrClaimLogConfig, "ktxn claims create"},
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				backlog := s.order(1)
				denial := s.Cluster.Inject(txntest.Fault{Key: int16(tc.denied), Node: txntest.AnyNode, Action: txntest.Answer, Code: tc.code.Code, Times: -1})
				c := s.member()
				require.ErrorIs(t, s.firstError(c), tc.want)
				require.ErrorContains(t, c.Err(), tc.remedy)
				require.Zero(t, s.Cluster.Requests(int16(kmsg.ShareGroupHeartbeat)))

				denial.Remove()
				require.Equal(t, backlog[0], string(s.next(c).Value))
				require.NoError(t, c.Err())
			})
		})
	}
}

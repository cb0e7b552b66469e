package main

import (
	"encoding/base64"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

// rejectCreations fails the next two CreateTopics requests.
func (k *loopKit) rejectCreations(code *kerr.Error) *txntest.Injection {
	return k.embedded.Inject(txntest.Fault{Key: int16(kmsg.CreateTopics), Node: txntest.AnyNode, Times: 2, Action: txntest.Answer, Code: code.Code})
}

func TestPositionTopicIsCreatedAfterAPendingDeletion(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	values := k.produceNumberedLetters(3)
	pending := k.rejectCreations(kerr.TopicAlreadyExists)
	k.replay(exitOK)
	require.Equal(t, 2, pending.Hits())
	require.Equal(t, values, k.replayedValues())
}

func TestPositionTopicThatIsForbiddenIsNotRetried(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	k.produceNumberedLetters(3)
	forbidden := k.rejectCreations(kerr.PolicyViolation)
	require.ErrorIs(t, replayWith(k.Ctx(), k.letters, new(replayTrap), k.opts...), kerr.PolicyViolation)
	require.Equal(t, 1, forbidden.Hits())
	require.Empty(t, k.replayedValues())
}

// docs/reference/command-dlq.md advises resetting both the topic and the group. TestReplayPositionOutlivesItsTopic and
// TestReplayPositionOutlivesTheGroupsOffsets reset only one of the positions.
func TestResettingBothPositionsReplaysTheLettersAgain(t *testing.T) {
	for name, resetGroup := range map[string]func(k *loopKit, group string) error{
		"deleted": func(k *loopKit, group string) error {
			_, err := k.adm.DeleteGroup(k.Ctx(), group)
			return err
		},
		"rewound": func(k *loopKit, group string) error {
			return k.adm.CommitAllOffsets(k.Ctx(), group, kadm.Offsets{k.letters: {0: {Topic: k.letters, LeaderEpoch: -1}}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			k := newEmbeddedLoopKit(t)
			values := k.produceNumberedLetters(2)
			k.replay(exitOK)
			_, err := k.adm.DeleteTopic(k.Ctx(), replayName(k.letters))
			require.NoError(t, err)
			require.NoError(t, resetGroup(k, replayName(k.letters)))
			k.replay(exitOK)
			require.Equal(t, slices.Concat(values, values), k.replayedValues())
		})
	}
}

// Position topics hold this record, which is the only position once the group's offsets have expired.
func TestReplayContinuesAtAReleasedPosition(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	values := k.produceNumberedLetters(3)
	metadata, err := k.adm.Metadata(k.Ctx(), k.letters)
	require.NoError(t, err)
	id := metadata.Topics[k.letters].ID
	released := `{"version":1,"topic_id":"` + base64.RawURLEncoding.EncodeToString(id[:]) + `","offset":2}`
	name := "ktxn-replay-" + k.letters
	k.createTopic(name, map[string]*string{"cleanup.policy": new("compact")})
	k.produce(&kgo.Record{Topic: name, Key: []byte("0"), Value: []byte(released)})

	k.replay(exitOK)
	require.Equal(t, values[2:], k.replayedValues())
}

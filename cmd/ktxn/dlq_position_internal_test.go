package main

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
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

package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/child"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// replayPoint is a moment in each transaction of a replay.
type replayPoint string

const (
	beforeTakeover replayPoint = "before the takeover"
	beforeCommit   replayPoint = "before Commit"
	afterCommit    replayPoint = "after Commit"
	// beforeSendingAgain is after the search for stranded letters, whose destination is described next.
	beforeSendingAgain replayPoint = "before sending again"
)

// replayTrap calls spring in the nth transaction of a replay.
type replayTrap struct {
	point  replayPoint
	n      int64
	spring func()
	opts   replayOptions

	commits, configs atomic.Int64
	once             sync.Once
}

func (h *replayTrap) OnBrokerRead(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	isDue := h.point == beforeTakeover && key == int16(kmsg.CreateTopics) || h.point == beforeCommit && key == int16(kmsg.TxnOffsetCommit)
	if h.point == beforeSendingAgain && key == int16(kmsg.DescribeConfigs) {
		isDue = h.configs.Add(1) == 2 // the first is the position topic's
	}
	if isDue && h.commits.Load() == h.n-1 {
		h.once.Do(h.spring)
	}
}

func (h *replayTrap) OnTxnEnd(_ string, v txnsession.Verdict, _ time.Duration, _ error) {
	if v == txnsession.Committed && h.commits.Add(1) == h.n && h.point == afterCommit {
		h.spring()
	}
}

// replayWith runs a replay whose clients have the given options, such as a trap or a user.
func replayWith(ctx context.Context, topic string, trap *replayTrap, opts ...kgo.Opt) error {
	nc, err := netclient.New(append(slices.Clip(opts), netclient.WithHooks(trap))...)
	if err != nil {
		return err
	}
	defer nc.Close()
	cl, err := kgo.NewClient(append(slices.Clip(opts), kgo.WithHooks(trap), kgo.DisableClientMetrics())...)
	if err != nil {
		return err
	}
	defer cl.Close()
	a := &app{stdout: io.Discard, stderr: io.Discard, getenv: func(string) string { return "" }}
	a.conn.addFlags(new(pflag.FlagSet))
	trap.opts.yes = true
	return a.replayDeadLetters(ctx, &cluster{nc: nc, kgo: cl, adm: kadm.NewClient(cl)}, topic, trap.opts)
}

// pausedReplay returns when a replay has reached a point. resume lets it continue, and returns its error.
func (k *loopKit) pausedReplay(point replayPoint, n int64) (resume func() error) {
	k.Helper()
	return k.pausedReplayWith(&replayTrap{point: point, n: n})
}

func (k *loopKit) pausedReplayWith(trap *replayTrap) (resume func() error) {
	k.Helper()
	ctx := k.Context()
	paused, resumed, done := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	trap.spring = func() {
		close(paused)
		select {
		case <-resumed:
		case <-ctx.Done():
		}
	}
	go func() { done <- replayWith(ctx, k.letters, trap, k.opts...) }()
	select {
	case <-paused:
	case err := <-done:
		require.FailNow(k, "the replay has ended before the pause", "%v", err)
	}
	return func() error {
		close(resumed)
		return <-done
	}
}

func TestConcurrentReplaysSendEachLetterOnce(t *testing.T) {
	for _, point := range []replayPoint{beforeTakeover, beforeCommit, afterCommit} {
		t.Run(string(point), func(t *testing.T) {
			k := newEmbeddedLoopKit(t)
			values := k.produceNumberedLetters(replayTxnRecords + 10)
			resume := k.pausedReplay(point, 1)
			k.replay(exitOK)
			if err := resume(); point == beforeTakeover {
				require.NoError(t, err) // it takes over in turn, and finds nothing left
			} else {
				require.ErrorContains(t, err, "another replay of this topic has taken over")
			}
			require.Equal(t, values, k.replayedValues())
		})
	}
}

func TestReplaySurvivesLostResponses(t *testing.T) {
	t.Parallel()
	for _, key := range []kmsg.Key{kmsg.Fetch, kmsg.Produce, kmsg.TxnOffsetCommit, kmsg.EndTxn} {
		t.Run(key.Name(), func(t *testing.T) {
			k := newEmbeddedLoopKit(t)
			values := k.produceNumberedLetters(replayTxnRecords + 10)
			cut := k.embedded.Inject(txntest.Fault{Key: int16(key), Node: txntest.AnyNode, Action: txntest.CutAfter})
			k.replay(exitOK)
			require.Equal(t, 1, cut.Hits())
			require.Equal(t, values, k.replayedValues())
		})
	}
}

const doomedReplay = "doomed-replay"

// A child process with that argument replays until its second transaction, instead of running main.
func init() {
	if child.IsChild() && len(os.Args) == 5 && os.Args[1] == doomedReplay {
		trap := &replayTrap{point: replayPoint(os.Args[4]), n: 2, spring: child.Die}
		panic(fmt.Sprint("not killed: ", replayWith(context.Background(), os.Args[3], trap, kgo.SeedBrokers(strings.Split(os.Args[2], ",")...))))
	}
}

func TestKilledReplayContinuesWhereItHasCommitted(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		values := k.produceNumberedLetters(5 * replayTxnRecords)
		kill := func(point replayPoint) (visible, written int) {
			killed, err := child.Run(k.Ctx(), t.Output(), doomedReplay, strings.Join(k.Seeds, ","), k.letters, string(point))
			require.NoError(t, err)
			require.True(t, killed)
			all, err := readback.All(k.Ctx(), k.opts, k.input)
			require.NoError(t, err)
			return len(k.replayedValues()), len(all)
		}
		first, written := kill(beforeCommit)
		require.Positive(t, first)
		require.Greater(t, written, first, "the kill leaves a transaction open")
		second, _ := kill(afterCommit)
		require.Greater(t, second, first)
		require.Less(t, second, len(values))

		result, _ := k.replay(exitOK)
		require.Equal(t, uint64(len(values)-second), result.Replayed)

		// A duplicate would come before this record.
		k.produce(k.order(0, "", "end"))
		consumer := k.Kgo(kgo.ConsumeTopics(k.input), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
		var got []string
		for ctx := k.Ctx(); !slices.Contains(got, "end"); {
			fetches := consumer.PollFetches(ctx)
			require.NoError(t, fetches.Err())
			got = append(got, testkit.Values(fetches.Records())...)
		}
		require.Equal(t, append(values, "end"), got)
	})
}

func TestReplayNamesEachMissingACL(t *testing.T) {
	t.Parallel()
	k := newKafkaLoopKit(t, kafkatest.Secured())
	user, name := kafkatest.UniqueID(t), replayName(k.letters)
	require.NoError(t, k.Kafka.AddUser(k.Ctx(), user))
	values := k.produceNumberedLetters(2)
	replay := func() error { return replayWith(k.Ctx(), k.letters, new(replayTrap), k.Kafka.UserOpts(user)...) }
	const topic, group, id = kmsg.ACLResourceTypeTopic, kmsg.ACLResourceTypeGroup, kmsg.ACLResourceTypeTransactionalId
	for _, acl := range []struct {
		op       kmsg.ACLOperation
		resource kmsg.ACLResourceType
		name     string
		want     string
	}{
		{kmsg.ACLOperationRead, topic, name, "missing READ ACL on topic " + strconv.Quote(name)},
		{kmsg.ACLOperationRead, group, name, "missing READ ACL on group " + strconv.Quote(name)},
		{kmsg.ACLOperationRead, topic, k.letters, "missing READ ACL on topic " + strconv.Quote(k.letters)},
		{kmsg.ACLOperationCreate, topic, name, "missing CREATE ACL on topic " + strconv.Quote(name)},
		{kmsg.ACLOperationWrite, id, name, "missing WRITE ACL on .*transactional ID"},
		{kmsg.ACLOperationDescribe, topic, k.input, "dead letter 0:0 .*missing WRITE ACL on topic " + strconv.Quote(k.input)},
		{kmsg.ACLOperationWrite, topic, k.input, "dead letter 0:0 .*missing WRITE ACL on topic " + strconv.Quote(k.input)},
		{kmsg.ACLOperationWrite, topic, name, "missing WRITE ACL on topic " + strconv.Quote(name)},
	} {
		err := replay()
		require.Error(t, err)
		t.Log(err)
		require.Regexp(t, acl.want, err.Error())
		require.NoError(t, k.Kafka.Allow(k.Ctx(), user, acl.resource, acl.name, acl.op))
	}
	require.NoError(t, replay())
	require.Equal(t, values, k.replayedValues())

	// Once it sees a second group, it needs to know whether it may tag.
	billing := k.replayReader("billing", k.input)
	for _, name := range []string{billing, k.replayReader("shipping", k.input)} {
		require.NoError(t, k.Kafka.Allow(k.Ctx(), user, group, name, kmsg.ACLOperationDescribe))
	}
	k.produce(k.letterFor(billing, "new"), k.letter("old", "connector.name", billing))
	require.ErrorContains(t, replay(), "needs the DESCRIBE_CONFIGS ACL")
	require.NoError(t, k.Kafka.Allow(k.Ctx(), user, topic, k.input, kmsg.ACLOperationDescribeConfigs))
	require.ErrorContains(t, replay(), "do not show which group", "a hidden sink may have written the old letter")
	require.Equal(t, []string{"0", "1", "new for " + billing}, k.replayedTags(k.input))
}

func TestDLQListWorksWithoutAccessToThePosition(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	k.produce(k.letter("v"))
	denied := k.embedded.Inject(txntest.Fault{Key: int16(kmsg.OffsetFetch), Node: txntest.AnyNode, Times: -1, Action: txntest.Answer, Code: kerr.GroupAuthorizationFailed.Code})
	rows, notes := k.causes()
	require.Positive(t, denied.Hits())
	require.Equal(t, int64(1), rows[0].Count)
	require.Nil(t, rows[0].Pending)
	require.Contains(t, notes, "Cannot tell which dead letters are pending")
	k.ktxn(exitFailed, "dlq", "list", k.letters, "--pending")
}

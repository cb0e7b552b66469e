package txntest_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
)

// walker sends requests for a transactional ID, with the identity of its owner or of a
// former one.
type walker struct {
	*raw

	endTxnVersion int16 // the version of EndTxn
	first         owner
	current       owner
	sequences     map[owner]int32
}

func newWalker(r *raw, name string, endTxnVersion int16) *walker {
	mine := *r
	mine.id += name
	w := &walker{raw: &mine, endTxnVersion: endTxnVersion, sequences: make(map[owner]int32)}
	w.first = w.init()
	w.current = w.first
	return w
}

// named returns an identity relative to the first one, by which clusters can be compared.
func (w *walker) named(o owner) string {
	if o.id < 0 {
		return "nobody"
	}
	return fmt.Sprintf("%d+%d", o.id-w.first.id, o.epoch-w.first.epoch)
}

// untilReady repeats call until a coordinator has responded and markers are written.
func untilReady(t *testing.T, call func() int16) (code int16) {
	t.Helper()
	require.Eventually(t, func() bool {
		code = call()
		return code != kerr.CoordinatorLoadInProgress.Code && code != kerr.CoordinatorNotAvailable.Code && code != kerr.NotCoordinator.Code && code != kerr.ConcurrentTransactions.Code
	}, 20*time.Second, 5*time.Millisecond, "it stays busy")
	return code
}

func (w *walker) tryIdentity(held ...owner) string {
	var got owner
	code := untilReady(w.t, func() int16 {
		resp := w.tryInit(held...)
		got = identityOf(resp)
		return resp.ErrorCode
	})
	if code == 0 {
		w.current = got
	}
	return fmt.Sprint(code, " ", w.named(got))
}

func (w *walker) tryProduce(as owner) string {
	code := untilReady(w.t, func() int16 {
		if w.endTxnVersion >= 5 {
			return w.produce(as, w.sequences[as], "x", 12)
		}
		if code := w.add(as); code != 0 {
			return code
		}
		return w.produce(as, w.sequences[as], "x", 11)
	})
	if code == 0 {
		w.sequences[as]++
	}
	return fmt.Sprint(code)
}

func (w *walker) tryEnd(as owner, commit bool) string {
	var next owner
	code := untilReady(w.t, func() (code int16) {
		code, next = w.endTxn(as, commit, w.endTxnVersion)
		return code
	})
	if code == 0 && w.endTxnVersion >= 5 {
		w.current = next
	}
	return fmt.Sprint(code, " ", w.named(next))
}

// step sends a random request and returns the response as text.
func (w *walker) step(rnd *rand.Rand) string {
	// Usually send as the owner. Never use a future epoch: Kafka's logs treat it
	// as the owner's next epoch and reject the owner's sequence numbers from then
	// on.
	as := w.current.plus(-max(0, int16(rnd.IntN(7))-4))
	commit := rnd.IntN(2) == 0
	var what, outcome string
	switch rnd.IntN(12) {
	case 0:
		what, outcome = "init", w.tryIdentity()
	case 1, 2:
		what, outcome = "init as "+w.named(as), w.tryIdentity(as)
	case 3, 4, 5:
		what, outcome = "produce as "+w.named(as), w.tryProduce(as)
	case 6:
		what, outcome = "add offsets as "+w.named(as), fmt.Sprint(untilReady(w.t, func() int16 { return addOffsets(w.raw, as) }))
	case 7:
		version := min(w.endTxnVersion, 5)
		what, outcome = "offsets as "+w.named(as), fmt.Sprint(untilReady(w.t, func() int16 { return commitOffset(w.raw, as, version, 1) }))
	case 8:
		what, outcome = "add as "+w.named(as), fmt.Sprint(untilReady(w.t, func() int16 { return w.add(as) }))
	default:
		what, outcome = fmt.Sprintf("commit %t as %s", commit, w.named(as)), w.tryEnd(as, commit)
	}
	var s kmsg.DescribeTransactionsResponseTransactionState
	require.Eventually(w.t, func() bool {
		s = w.describe()
		return !strings.HasPrefix(s.State, "Prepare")
	}, 20*time.Second, 5*time.Millisecond, "the markers stay away")
	topics := 0
	for _, topic := range s.Topics {
		topics += len(topic.Partitions)
	}
	return fmt.Sprintf("%s: %s; %s %s, %d partitions, has a start time: %t", what, outcome, s.State, w.named(ownerOf(s)), topics, s.StartTimestamp >= 0)
}

// Random requests in random order get the same responses from txntest and Kafka.
func TestTransactionsAgainstKafka(t *testing.T) {
	const walks, steps = 40, 14
	seed := testkit.Seed(t)
	for i, endTxnVersion := range map[int]int16{0: 5, 1: 4} {
		t.Run(backends[i].name, func(t *testing.T) {
			kafka, embedded := backends[i+2].raw(t), backends[i].raw(t)
			for walk := range uint64(walks) {
				name := fmt.Sprint("-", walk)
				want, got := newWalker(kafka, name, endTxnVersion), newWalker(embedded, name, endTxnVersion)
				rnd, same := rand.New(rand.NewPCG(seed, walk)), rand.New(rand.NewPCG(seed, walk))
				var before []string
				for range steps {
					outcome := want.step(rnd)
					require.Equal(t, outcome, got.step(same), "seed %d, after\n%s", seed, strings.Join(before, "\n"))
					before = append(before, outcome)
				}
			}
		})
	}
}

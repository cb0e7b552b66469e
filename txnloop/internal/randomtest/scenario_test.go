package randomtest_test

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

const (
	group       = "group"
	outputTopic = "out"
	letterTopic = "letters"
	bulkTopic   = "bulk" // for output that nobody reads
	claimTopic  = "ktxn-claims"

	inputPattern   = "^in-"
	sessionTimeout = 6 * time.Second
)

type groupKind struct {
	name          string
	share, claims bool
	classic       bool
	opts          []kgo.Opt
}

var groupKinds = slices.Concat(consumerGroups, shareGroups)

var consumerGroups = []groupKind{
	{name: "cooperative", classic: true},
	{name: "eager", classic: true, opts: []kgo.Opt{kgo.Balancers(kgo.RangeBalancer())}},
	{name: "KIP-848", opts: []kgo.Opt{kgo.ServerSideBalancer()}},
}

var shareGroups = []groupKind{
	{name: "share group with claims", share: true, claims: true},
	{name: "share group with KIP-1289", share: true},
}

// gapUse says which processes have CommitPastGaps.
type gapUse string

const (
	inNoProcess     gapUse = ""
	inAllProcesses  gapUse = "all"
	inSomeProcesses gapUse = "some"
)

// scenario is what a seed has drawn.
type scenario struct {
	chooser

	seen *coverage

	kind               groupKind
	transactionVersion int16
	brokers            int
	roundTrip          time.Duration
	topics             []string
	partitions         int32
	matchesTopics      bool
	staticMembers      bool
	deliveryLimit      int // 0 for the highest
	// With a low delivery limit, a share group drops records that are not bad.
	lowDeliveryLimit bool

	opts           []txnloop.Opt
	description    []string
	idPrefix       string
	members        int
	concurrency    int
	gaps           gapUse
	maxRecords     int
	handlerTimeout time.Duration
	stopTimeout    time.Duration
	hasDeadLetters bool
	keepsOrder     bool // the loops are in a consumer group, and lack ProbeAhead
	hasSmallBuffer bool
	defaultTopic   string

	wrap      wrapping
	keys      int
	enlists   bool
	overflows bool
	hasLetter bool // a record was drawn that must be dead-lettered
	// Each seed uses only some of these. With all of them, one would often hide the effect of another.
	troubles []*trouble
	faults   []fault

	table *table // nil if the loops have none
}

// chooser is one of a seed's random streams. Only the test's own goroutine draws from it.
type chooser struct{ rand *rand.Rand }

func newChooser(seed, stream uint64) chooser { return chooser{rand.New(rand.NewPCG(seed, stream))} }

func pick[T any](c interface{ below(n int) int }, values ...T) T { return values[c.below(len(values))] }

func (c chooser) below(n int) int { return c.rand.IntN(n) }

func (c chooser) oneIn(n int) bool { return c.below(n) == 0 }

func (c chooser) upTo(d time.Duration) time.Duration { return time.Duration(c.rand.Int64N(int64(d))) }

func (s *scenario) describe(name string, value any) {
	s.description = append(s.description, fmt.Sprint(name, "=", value))
}

// setting draws one of the values.
func setting[T any](s *scenario, name string, values ...T) T {
	v := pick(s, values...)
	s.describe(name, v)
	return v
}

// option draws one of the values for an option of the loop.
func option[T any](s *scenario, opt func(T) txnloop.Opt, values ...T) T {
	v := setting(s, nameOf(opt), values...)
	s.opts = append(s.opts, use(s.seen, opt)(v))
	return v
}

func drawScenario(seed uint64, seen *coverage) *scenario {
	s := &scenario{chooser: newChooser(seed, 0), seen: seen}
	s.kind = pick(s, groupKinds...)
	s.describe("group", s.kind.name)
	seen.add(s.kind.name)
	versions := []int16{0, 1, 2, 2}
	if s.kind.claims { // a claim log requires TV2
		versions = []int16{2}
	}
	s.transactionVersion = setting(s, "transaction.version", versions...)
	s.brokers = setting(s, "brokers", 2, 2, 3)
	s.roundTrip = setting(s, "round trip", 0, 2*time.Millisecond, 20*time.Millisecond)
	s.topics = setting(s, "topics", []string{"in-a"}, []string{"in-a"}, []string{"in-a", "in-b"})
	s.partitions = setting[int32](s, "partitions", 1, 2, 3)
	s.matchesTopics = setting(s, "pattern", false, false, true)
	s.staticMembers = s.kind.classic && setting(s, "static", false, false, true)
	s.drawOptions()

	s.wrap = setting(s, "handler", batches, each, wrappedEach)
	s.keys = setting(s, "keys", 0, 2, 10)
	s.enlists = s.concurrency == 1 && setting(s, "enlists", false, true, true)
	s.overflows = seed%100 == 0 // it costs as much as several other seeds
	for _, tr := range troubles {
		if s.oneIn(4) && (tr.fits == nil || tr.fits(s)) {
			s.troubles = append(s.troubles, tr)
		}
	}
	if !s.oneIn(10) {
		s.faults = slices.DeleteFunc(slices.Clone(faults), func(fault) bool { return s.oneIn(2) })
	}
	s.drawTable(seed)
	if setting(s, "ProbeAhead", false, true, true) {
		s.opts = append(s.opts, use(s.seen, txnloop.ProbeAhead)())
	} else {
		s.keepsOrder = !s.kind.share
	}
	return s
}

func (s *scenario) drawOptions() {
	const ms = time.Millisecond
	s.idPrefix = option(s, txnloop.TransactionalIDs, "", "shop.")
	s.members = option(s, txnloop.Members, 1, 1, 1, 2)
	s.concurrency = option(s, txnloop.Concurrency, 1, 1, 1, 1, 2, 16)
	if s.concurrency > 1 || s.oneIn(4) {
		s.gaps = setting(s, "CommitPastGaps", inNoProcess, inAllProcesses, inSomeProcesses)
	}
	s.maxRecords = option(s, txnloop.MaxRecords, 1, 2, 5, 500)
	if s.concurrency == 1 {
		option(s, txnloop.BatchWait, 0, 0, 50*ms, 2*time.Second)
	}
	s.hasSmallBuffer = option[int64](s, txnloop.MaxBufferedBytes, 1, 4<<10, 1<<20, 64<<20) < 1<<20
	s.handlerTimeout = option(s, txnloop.HandlerTimeout, time.Second, 2*time.Second, 30*time.Second)
	option(s, txnloop.CommitEvery, 0, 10*ms, 100*ms, 2*time.Second)
	option(s, txnloop.RetryFor, 0, 200*ms, 2*time.Second)
	s.stopTimeout = option(s, txnloop.StopTimeout, 0, 500*ms, 10*time.Second)
	if s.hasDeadLetters = !s.oneIn(5); s.hasDeadLetters {
		option(s, txnloop.DeadLetters, letterTopic)
	}
	s.lowDeliveryLimit = s.kind.claims && setting(s, "low delivery limit", false, true)
	s.defaultTopic = setting(s, "default topic", "", outputTopic)
	s.opts = append(s.opts, use(s.seen, txnloop.ProducerOpts)(
		kgo.DefaultProduceTopic(s.defaultTopic),
		kgo.ProducerLinger(setting(s, "linger", 0, 10*ms, time.Second)),
		kgo.MaxBufferedRecords(setting(s, "buffered records", 2, 10000, 10000)),
	))
}

func (s *scenario) commitsPastGaps() bool {
	return s.gaps != inNoProcess && s.concurrency > 1 && !s.kind.share
}

// source returns the input of a process. The successor of a process has the same slot.
func (s *scenario) source(slot int) txnloop.Source {
	switch {
	case s.kind.share && s.matchesTopics:
		return use(s.seen, txnloop.ShareGroupMatching)(group, regexp.MustCompile(inputPattern))
	case s.kind.share:
		return use(s.seen, txnloop.ShareGroup)(group, s.topics)
	}
	topics, opts := s.topics, append(slices.Clip(s.kind.opts), kgo.SessionTimeout(sessionTimeout))
	if s.matchesTopics {
		topics, opts = []string{inputPattern}, append(opts, kgo.ConsumeRegex())
	}
	if s.staticMembers {
		opts = append(opts, kgo.InstanceID(fmt.Sprint("slot", slot)))
	}
	return use(s.seen, txnloop.ConsumerGroup)(group, topics, opts...)
}

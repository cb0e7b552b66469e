package inboxtest_test

import (
	"context"
	"database/sql"
	"fmt"
	"maps"
	"math/rand/v2"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/replaytag"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/txnloop"
)

// These are the cases in which a record may take effect twice. Both need a rewind that has delivered a rejected
// record again. "Replayed dead letters" in docs/reference/inbox.md lists them.
const (
	exceptionTrimmed  = "the original's mark was trimmed before the last copy arrived"
	exceptionReplaced = "the group was replaced before the last copy arrived"
)

// Each seed draws an order of the events in a service's life. The operator uses the real command, and does
// what the errors and the reference say. So the operator avoids the mistake that "Sending stranded letters again"
// in docs/reference/command-dlq.md names: --reassign while another service has pending letters.
func TestEveryOrderOfReplaysHasEachEffectOnce(t *testing.T) {
	t.Parallel()
	ktxn := buildCommand(t)
	first, count := testkit.Seeds(t, 40)
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			s := newStory(t, ktxn, seed)
			events := []func(){s.serve, s.serve, s.replay, s.replay, s.requeue, s.backUp, s.restore, s.failOver, s.rewind, s.trimAll, s.replaceGroup, s.ship}
			s.serve()
			for range 12 {
				events[s.rand.IntN(len(events))]()
			}
			s.finish()
		})
	}
}

// story is the billing service, whose group may be replaced, and perhaps a shipping service. They share the
// input and the dead-letter topic.
type story struct {
	*loopKit
	shipping *loopKit // nil if there is none
	ktxn     string
	rand     *rand.Rand
	loopOpts []txnloop.Opt

	began        int64    // the offset at which billing's current group has begun
	predecessors []string // billing's earlier groups
	requeues     []int    // the effects of the requeued records

	// These are by effect.
	rejected  map[int]bool
	repeated  map[int]bool // a rewind has delivered the rejected record again
	trimmed   map[int]bool // the marks were trimmed after the rejection
	inherited map[int]bool // the group was replaced after the repeat
}

func newStory(t *testing.T, ktxn string, seed uint64) *story {
	s := &story{
		loopKit: newKit(t, dbtest.New(t, dbtest.SQLite)).withCluster(1, false), ktxn: ktxn, rand: rand.New(rand.NewPCG(seed, 0)),
		rejected: make(map[int]bool), repeated: make(map[int]bool), trimmed: make(map[int]bool), inherited: make(map[int]bool),
	}
	s.configure(inbox.TrimEvery(0))
	if s.draw() {
		s.loopOpts = append(s.loopOpts, txnloop.Concurrency(4))
	}
	if s.draw() {
		s.shipping = &loopKit{kit: newKit(t, dbtest.New(t, dbtest.SQLite)), in: s.in, letters: s.letters}
		s.shipping.group = "shipping"
		s.shipping.configure()
		s.shipping.connect(s.cluster.Opts())
		s.shipping.commitOffset(0, 0)
	}
	s.commitOffset(0, 0)
	s.backUp()
	return s
}

func (s *story) draw() bool { return s.rand.IntN(2) == 0 }

// effectOf returns an order's number, or that of a requeued record.
func effectOf(r *kgo.Record) int {
	for _, h := range slices.Backward(r.Headers) {
		if h.Key == "requeue" {
			return number(&kgo.Record{Value: h.Value})
		}
	}
	return number(r)
}

// unread returns the input from the group's offset on.
func (k *loopKit) unread() []*kgo.Record {
	k.Helper()
	return k.inputFrom(k.groupOffset())
}

func (k *loopKit) groupOffset() int64 {
	k.Helper()
	offsets, err := kadm.NewClient(k.raw).FetchOffsets(k.Context(), k.group)
	require.NoError(k, err)
	return offsets[k.in][0].At
}

func (k *loopKit) inputFrom(offset int64) []*kgo.Record {
	k.Helper()
	all, err := readback.Committed(k.Context(), k.opts, k.in)
	require.NoError(k, err)
	return slices.DeleteFunc(all, func(r *kgo.Record) bool { return r.Offset < offset })
}

// catchUp runs billing over three new orders and all that it has not read. With the bug, it rejects every third effect.
func (s *story) catchUp(hasBug bool) error {
	s.produce(3)
	var mu sync.Mutex
	unread := len(s.unread())
	loop := s.start(s.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
		effect := effectOf(r)
		if hasBug && effect%3 == 0 {
			mu.Lock()
			defer mu.Unlock()
			s.rejected[effect] = true
			return inbox.Reject(errBad)
		}
		return apply(ctx, tx, records(effect)[0])
	}), s.loopOpts...)
	if err := loop.outcome(unread); err != nil {
		return err
	}
	loop.cancel()
	return loop.wait()
}

func (s *story) serve() {
	hasBug := s.rand.IntN(3) > 0
	s.Logf("billing runs; bug: %t", hasBug)
	require.NoError(s, s.catchUp(hasBug))
}

// ship runs shipping, which rejects every fourth order. Its letters are replayed immediately, because --reassign
// gives billing every pending letter. The copies then wait for shipping's next run.
func (s *story) ship() {
	if s.shipping != nil {
		s.Logf("shipping runs")
		s.runShipping(true)
		s.command()
	}
}

func (s *story) runShipping(hasBug bool) {
	s.produce(1)
	s.shipping.process(len(s.shipping.unread()), s.shipping.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
		switch {
		case effectOf(r) != number(r): // billing has requeued it for itself
			return nil
		case hasBug && number(r)%4 == 0:
			return inbox.Reject(errBad)
		}
		return apply(ctx, tx, r)
	}))
}

func (s *story) command(flags ...string) {
	s.Helper()
	out, err := s.tryCommand(flags...)
	require.NoError(s, err, out)
}

func (s *story) tryCommand(flags ...string) (string, error) {
	args := append([]string{"--brokers", strings.Join(s.cluster.ListenAddrs(), ","), "dlq", "replay", s.letters, "--yes"}, flags...)
	out, err := exec.CommandContext(s.Context(), s.ktxn, args...).CombinedOutput()
	s.Logf("dlq replay %s\n%s", strings.Join(flags, " "), out)
	return string(out), err
}

func (s *story) replay() {
	if len(s.predecessors) == 0 {
		s.command()
	}
	for _, old := range s.predecessors {
		s.command("--group", s.group, "--reassign", "--from", old)
	}
}

// requeue forwards billing's latest copy with its headers, as the outbox would. That is a new record with its own effect.
func (s *story) requeue() {
	for _, r := range slices.Backward(s.inputFrom(s.began)) {
		if _, isCopy := replaytag.OriginOf(r); !isCopy || replaytag.IsForOther(r, s.group) {
			continue
		}
		effect := 1000 + 10*len(s.requeues) + s.rand.IntN(3)
		s.Logf("offset %d is requeued as effect %d", r.Offset, effect)
		s.requeues = append(s.requeues, effect)
		headers := append(slices.Clone(r.Headers), kgo.RecordHeader{Key: "requeue", Value: []byte(strconv.Itoa(effect))})
		require.NoError(s, s.raw.ProduceSync(s.Context(), &kgo.Record{Topic: s.in, Key: r.Key, Value: r.Value, Headers: headers}).FirstErr())
		s.serve()
		return
	}
}

func (s *story) backUp() {
	s.Logf("the database is backed up")
	for _, table := range []string{"inbox", "effects"} {
		s.exec("DROP TABLE IF EXISTS saved_"+table, "CREATE TABLE saved_"+table+" AS SELECT * FROM "+table) //nolint:unqueryvet // a backup has every column
	}
}

var advisedOffset = regexp.MustCompile(`to offset (\d+) `)

// restore takes the offset from ErrDatabaseBehind, or from the reference's query if the error names none.
func (s *story) restore() {
	s.Logf("the database is restored")
	before := s.marks()
	for _, table := range []string{"inbox", "effects"} {
		s.exec("DELETE FROM "+table, "INSERT INTO "+table+" SELECT * FROM saved_"+table) //nolint:unqueryvet // a backup has every column
	}
	to := s.lowestMark()
	if isShorter := s.marks() < before; isShorter {
		if err := s.catchUp(false); err != nil {
			require.ErrorIs(s, err, inbox.ErrDatabaseBehind)
			if match := advisedOffset.FindStringSubmatch(err.Error()); match != nil {
				to, _ = strconv.ParseInt(match[1], 10, 64)
			}
		}
	}
	s.rewindTo(to)
}

// failOver loses only the latest run, so the restored database has the marks of recent copies.
func (s *story) failOver() {
	s.serve()
	s.backUp()
	s.serve()
	s.restore()
}

func (s *story) rewind() { s.rewindTo(s.lowestMark()) }

func (s *story) lowestMark() int64 {
	if lowest, _, hasMarks := s.documentedOffsets(); hasMarks {
		return lowest
	}
	return s.began
}

func (s *story) rewindTo(offset int64) {
	s.Logf("billing is rewound to %d", offset)
	require.GreaterOrEqual(s, offset, s.began, "the rewind leads into the work of an earlier group")
	s.commitOffset(0, offset)
	unread := s.unread()
	s.serve()
	for _, r := range unread {
		if effect := effectOf(r); s.rejected[effect] {
			s.repeated[effect] = true
		}
	}
}

func (s *story) trimAll() {
	s.Logf("the marks are trimmed")
	s.expireMarksBelow(int(s.groupOffset()))
	s.trim()
	maps.Copy(s.trimmed, s.rejected)
}

// replaceGroup may leave copies stranded. If the old group has pending letters, it tries --reassign without --from.
func (s *story) replaceGroup() {
	hasPending := s.draw() && s.rejectOne()
	s.predecessors = append(s.predecessors, s.group)
	s.began, s.group = s.groupOffset(), fmt.Sprint("billing-v", len(s.predecessors)+1)
	s.Logf("%s takes over at %d", s.group, s.began)
	s.configure(inbox.TrimEvery(0))
	s.commitOffset(0, s.began)
	s.backUp()
	maps.Copy(s.inherited, s.repeated)
	if !hasPending {
		return
	}
	if out, err := s.tryCommand("--group", s.group, "--reassign"); err != nil {
		require.Contains(s, out, "add --from")
	}
}

// rejectOne runs billing with its bug, and reports whether it has written a dead letter.
func (s *story) rejectOne() bool {
	before := len(s.committed(s.letters))
	require.NoError(s, s.catchUp(true))
	return len(s.committed(s.letters)) > before
}

// exceptionFor returns the documented reason why an effect may happen twice, or "".
func (s *story) exceptionFor(effect int) string {
	switch {
	case s.inherited[effect]:
		return exceptionReplaced
	case s.repeated[effect] && s.trimmed[effect]:
		return exceptionTrimmed
	}
	return ""
}

func (s *story) finish() {
	s.replay()
	require.NoError(s, s.catchUp(false))
	if s.shipping != nil {
		s.runShipping(false)
		require.ElementsMatch(s, upTo(s.produced), s.shipping.effects(), "shipping")
		require.NoError(s, s.catchUp(false))
	}
	counts := make(map[int]int)
	for _, effect := range s.effects() {
		counts[effect]++
	}
	for _, effect := range append(upTo(s.produced), s.requeues...) {
		if exception := s.exceptionFor(effect); exception != "" && counts[effect] > 1 {
			s.Logf("effect %d happened %d times: %s", effect, counts[effect], exception)
			continue
		}
		require.Equal(s, 1, counts[effect], "effect %d", effect)
	}
}

package outbox

import (
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

type rowState uint8

const (
	rowGone rowState = iota
	rowUncommitted
	rowReady
	rowWaiting
)

// tableModel is a table, indexed by ID, and a floor that polls it as a session does.
type tableModel struct {
	*testing.T
	rows  []rowState
	floor floor
}

func newTableModel(t *testing.T) *tableModel { return &tableModel{t, []rowState{rowGone}, newFloor()} }

func (m *tableModel) add(n int, pattern ...rowState) {
	m.rows = append(m.rows, slices.Repeat(pattern, n)...)
}

func (m *tableModel) visible(r idRange, limit int) (heads []head) {
	for id := max(r.first, 0); id <= r.last && id < int64(len(m.rows)) && len(heads) < limit; id++ {
		if m.rows[id] >= rowReady {
			heads = append(heads, head{id: id, waits: m.rows[id] == rowWaiting})
		}
	}
	return heads
}

// poll sends up to batch rows, and requires that they are the lowest that are ready.
func (m *tableModel) poll(batch int) (hasMore bool) {
	start, through := m.floor.start(), int64(highestID)
	heads := m.visible(idRange{start, through}, margin+batch)
	if hasMore = len(heads) == margin+batch; hasMore {
		through = heads[len(heads)-1].id
	}
	ready := slices.DeleteFunc(slices.Clone(heads), func(r head) bool { return r.waits })
	for _, r := range ready {
		require.False(m, m.floor.isStray(r.id), "a healthy table has no strays")
	}
	m.floor.advance(heads, through)
	require.LessOrEqual(m, len(m.floor.gaps.list), maxGaps+1)
	if m.checkGaps(start) {
		return true
	}
	for _, r := range ready[:min(len(ready), batch)] {
		require.EqualValues(m, slices.Index(m.rows, rowReady), r.id, "a row was overtaken")
		m.rows[r.id] = rowGone
		m.floor.pass([]rowID{{id: r.id}})
	}
	return hasMore || len(ready) > 0
}

func (m *tableModel) checkGaps(below int64) (isRewound bool) {
	ids, ranges := m.floor.gaps.checks(below, usualLookups)
	for _, id := range ids {
		ranges = append(ranges, gap{idRange: idRange{id, id}})
	}
	for _, g := range ranges {
		if slices.ContainsFunc(m.visible(g.idRange, len(m.rows)), func(r head) bool { return !g.isJoined || !r.waits }) {
			m.floor.rewind(g.idRange)
			isRewound = true
		}
	}
	return isRewound
}

func (m *tableModel) drain() (polls int) {
	for polls = 1; m.poll(1000); polls++ {
		require.Less(m, polls, 1000, "the floor does not come to rest")
	}
	require.Equal(m, -1, slices.Index(m.rows, rowReady), "a row was left behind")
	return polls
}

func TestFloorPassesNoRowThatIsReady(t *testing.T) {
	for seed := range uint64(20) {
		m, rnd := newTableModel(t), rand.New(rand.NewPCG(seed, 0))
		change := func(from, to rowState) idRange {
			first := rnd.IntN(len(m.rows))
			last := min(first+rnd.IntN(300), len(m.rows)-1)
			for id := first; id <= last; id++ {
				if m.rows[id] == from {
					m.rows[id] = to
				}
			}
			return idRange{int64(first), int64(last)}
		}
		for range 200 {
			switch state := rowState(rnd.IntN(4)); rnd.IntN(8) {
			case 0:
				m.add(rnd.IntN(300), state, rowState(rnd.IntN(4)))
			case 1, 2:
				change(rowUncommitted, state)
			case 3:
				m.floor.rewind(change(rowWaiting, rowReady))
			case 4:
				if seed%2 == 0 {
					m.floor.settle(int64(slices.Index(append(slices.Clip(m.rows), rowUncommitted), rowUncommitted) - 1))
				}
			default:
				m.poll(1 + rnd.IntN(1000))
			}
		}
		m.drain()
	}
}

func TestFloorReadsWaitingRowsOnce(t *testing.T) {
	m := newTableModel(t)
	m.add(1, rowUncommitted)
	m.add(50_000, rowWaiting)
	m.drain()
	require.Equal(t, 1, m.drain())

	m.rows[1] = rowReady
	require.LessOrEqual(t, m.drain(), 4, "a late row must not cost another pass")
	require.Empty(t, m.floor.gaps.list)
}

func TestGapsBetweenWaitingRowsAreCheckedInPages(t *testing.T) {
	m := newTableModel(t)
	m.add(3*pageRows, rowGone, rowWaiting)
	m.drain()
	_, ranges := m.floor.gaps.checks(m.floor.start(), usualLookups)
	require.Len(t, ranges, 3)
	for _, g := range ranges {
		require.LessOrEqual(t, len(m.visible(g.idRange, len(m.rows))), pageRows)
	}

	m.floor.settle(m.floor.top)
	m.drain()
	require.Empty(t, m.floor.gaps.list)
}

func TestIDIsFinalOnceItsWritersHaveEnded(t *testing.T) {
	var w writers
	require.Zero(t, w.observe(10, []string{"a", "b"}))
	require.Zero(t, w.observe(20, []string{"b", "c"}))
	require.EqualValues(t, 10, w.observe(30, []string{"c"}))
	require.Zero(t, w.observe(40, []string{"c"}))
	require.EqualValues(t, 50, w.observe(50, nil))
}

func TestOnlySlowScansRaiseTheLookups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l lookups
		for _, took := range []time.Duration{time.Millisecond, time.Second, time.Millisecond, time.Second} {
			l.scanned(took)
			require.Equal(t, usualLookups, l.limit())
		}
		l.scanned(time.Second)
		l.scanned(0)
		require.Equal(t, pageRows, l.limit())
		time.Sleep(raiseFor) // the bubble's clock
		require.Equal(t, usualLookups, l.limit())
	})
}

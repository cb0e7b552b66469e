package txntest

import (
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"pgregory.net/rapid"
)

var shareEpochStart = time.Unix(1_000_000, 0)

func part(topic byte, partition int32) sharePart {
	return sharePart{topic: [16]byte{topic}, partition: partition}
}

func acksOf(p sharePart, first, last int64, types ...int8) partAcks {
	return partAcks{p, []ackBatch{{first, last, types}}}
}

func TestCheckBatches(t *testing.T) {
	invalid := kerr.InvalidRequest.Code
	for _, tt := range []struct {
		name    string
		batches []ackBatch
		max     int8
		want    int16
	}{
		{"none", nil, ackReject, 0},
		{"one type for all", []ackBatch{{0, 9, []int8{ackAccept}}}, ackReject, 0},
		{"a type each", []ackBatch{{0, 1, []int8{ackAccept, ackReject}}}, ackReject, 0},
		{"ascending", []ackBatch{{0, 1, []int8{1}}, {2, 2, []int8{1}}}, ackReject, 0},
		{"overlapping", []ackBatch{{0, 2, []int8{1}}, {2, 3, []int8{1}}}, ackReject, invalid},
		{"descending", []ackBatch{{5, 6, []int8{1}}, {2, 3, []int8{1}}}, ackReject, invalid},
		{"upside down", []ackBatch{{5, 4, []int8{1}}}, ackReject, invalid},
		{"negative", []ackBatch{{-5, 4, []int8{1}}}, ackReject, invalid},
		{"no type", []ackBatch{{5, 5, nil}}, ackReject, invalid},
		{"too few types", []ackBatch{{5, 7, []int8{1, 1}}}, ackReject, invalid},
		{"too many types", []ackBatch{{5, 5, []int8{1, 1}}}, ackReject, invalid},
		{"renew where it is unknown", []ackBatch{{5, 5, []int8{ackRenew}}}, ackReject, invalid},
		{"renew", []ackBatch{{5, 5, []int8{ackRenew}}}, ackRenew, 0},
		{"unknown type", []ackBatch{{5, 5, []int8{5}}}, ackRenew, invalid},
		{"negative type", []ackBatch{{5, 5, []int8{-1}}}, ackRenew, invalid},
		{"the whole range", []ackBatch{{0, 1<<63 - 1, []int8{1}}}, ackReject, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			require.Equal(t, tt.want, checkBatches(tt.batches, tt.max))
		})
	}
}

func TestStageRejectsInvalidAcks(t *testing.T) {
	p := part(1, 0)
	mine, theirs := shareTxn{7, 3}, shareTxn{8, 3}
	fresh := func() *shareLocks {
		s := newShareLocks(false)
		s.acquire(p, 0, 4, shareLock{member: "a", deadline: shareEpochStart})
		s.acquire(p, 5, 5, shareLock{member: "b", deadline: shareEpochStart})
		require.Equal(t, []int16{0}, s.stage("a", theirs, []partAcks{acksOf(p, 4, 4, ackAccept)}))
		return s
	}
	for _, tt := range []struct {
		name string
		acks partAcks
		want int16
	}{
		{"release", acksOf(p, 0, 0, ackRelease), kerr.InvalidRecordState.Code},
		{"renew", acksOf(p, 0, 0, ackRenew), kerr.InvalidRecordState.Code},
		{"gap", acksOf(p, 0, 0, ackGap), kerr.InvalidRecordState.Code},
		{"unknown type", acksOf(p, 0, 0, 9), kerr.InvalidRecordState.Code},
		{"one release among accepts", acksOf(p, 0, 1, ackAccept, ackRelease), kerr.InvalidRecordState.Code},
		{"another member's", acksOf(p, 3, 5, ackAccept), kerr.InvalidRecordState.Code},
		{"another transaction's", acksOf(p, 3, 4, ackAccept), kerr.InvalidRecordState.Code},
		{"nobody's", acksOf(p, 9, 9, ackAccept), kerr.InvalidRecordState.Code},
		{"nobody's partition", acksOf(part(1, 7), 0, 0, ackAccept), kerr.InvalidRecordState.Code},
		{"all there can be", acksOf(p, 0, 1<<63-1, ackAccept), kerr.InvalidRecordState.Code},
		{"malformed", acksOf(p, 3, 2, ackAccept), kerr.InvalidRequest.Code},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := fresh()
			good := part(1, 1)
			s.acquire(good, 0, 0, shareLock{member: "a", deadline: shareEpochStart})
			before := clone(s)
			require.Equal(t, []int16{0, tt.want}, s.stage("a", mine, []partAcks{acksOf(good, 0, 0, ackAccept), tt.acks}))
			require.Equal(t, before, s.parts, "the good partition is not staged either")
		})
	}
	t.Run("a partition twice", func(t *testing.T) {
		s := fresh()
		before := clone(s)
		codes := s.stage("a", mine, []partAcks{acksOf(p, 0, 0, ackAccept), acksOf(p, 0, 0, ackReject)})
		require.Equal(t, []int16{0, kerr.InvalidRequest.Code}, codes)
		require.Equal(t, before, s.parts)
	})
}

func TestStageIsIdempotent(t *testing.T) {
	s, p, txn := newShareLocks(false), part(1, 0), shareTxn{7, 3}
	s.acquire(p, 0, 1, shareLock{member: "a", deadline: shareEpochStart.Add(1)})
	both := []partAcks{acksOf(p, 0, 1, ackAccept, ackReject)}
	require.Equal(t, []int16{0}, s.stage("a", txn, both))
	before := clone(s)
	require.Equal(t, []int16{0}, s.stage("a", txn, both))
	require.Equal(t, before, s.parts)
	require.Equal(t, []int16{kerr.InvalidRecordState.Code}, s.stage("a", txn, []partAcks{acksOf(p, 0, 0, ackReject)}),
		"but it cannot be changed")
	require.Equal(t, kerr.InvalidRecordState.Code, s.checkAcks("a", acksOf(p, 0, 0, ackAccept), 2),
		"nor be acknowledged without the transaction")
}

func clone(s *shareLocks) map[sharePart]map[int64]shareLock {
	parts := make(map[sharePart]map[int64]shareLock)
	for p, locks := range s.parts {
		parts[p] = maps.Clone(locks)
	}
	return parts
}

// modelLock is one record in the model: a flat list, looked through from end
// to end by every operation.
type modelLock struct {
	part       sharePart
	offset     int64
	member     string
	node       int32
	deadline   time.Time
	deliveries int16
	txn        shareTxn
	staged     int8
}

type shareModel struct {
	held  bool
	locks []modelLock
}

func (m *shareModel) find(p sharePart, offset int64) *modelLock {
	for i := range m.locks {
		if m.locks[i].part == p && m.locks[i].offset == offset {
			return &m.locks[i]
		}
	}
	return nil
}

// take removes what pick picks.
func (m *shareModel) take(pick func(*modelLock) int8) map[shareOp]bool {
	ops := make(map[shareOp]bool)
	var remaining []modelLock
	for i := range m.locks {
		l := &m.locks[i]
		if ack := pick(l); ack != 0 {
			ops[shareOp{l.part, l.node, l.offset, l.deliveries, ack}] = true
		} else {
			remaining = append(remaining, *l)
		}
	}
	m.locks = remaining
	return ops
}

// The structure does what a list would do.
func TestShareLocksAgainstModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		held := rapid.Bool().Draw(t, "held")
		s, m := newShareLocks(held), &shareModel{held: held}
		now := shareEpochStart

		drawPart := func(t *rapid.T) sharePart {
			return part(rapid.ByteRange(1, 2).Draw(t, "topic"), rapid.Int32Range(0, 1).Draw(t, "partition"))
		}
		drawMember := func(t *rapid.T) string { return rapid.SampledFrom([]string{"a", "b"}).Draw(t, "member") }
		drawTxn := func(t *rapid.T) shareTxn {
			return shareTxn{rapid.Int64Range(1, 2).Draw(t, "pid"), rapid.Int16Range(0, 1).Draw(t, "epoch")}
		}
		drawAcks := func(t *rapid.T, types ...int8) partAcks {
			acks := partAcks{sharePart: drawPart(t)}
			first := int64(0)
			for range rapid.IntRange(1, 3).Draw(t, "batches") {
				first += rapid.Int64Range(0, 2).Draw(t, "skip")
				n := rapid.IntRange(1, 4).Draw(t, "length")
				batch := ackBatch{first: first, last: first + int64(n) - 1}
				if rapid.Bool().Draw(t, "uniform") {
					n = 1
				}
				for range n {
					batch.types = append(batch.types, rapid.SampledFrom(types).Draw(t, "type"))
				}
				acks.batches = append(acks.batches, batch)
				first = batch.last + 1
			}
			return acks
		}
		lives := func(member string, node int32) bool { return member == "a" || node == 1 }
		same := func(t *rapid.T, want map[shareOp]bool, got []shareOp) {
			gotSet := make(map[shareOp]bool)
			for i, op := range got {
				gotSet[op] = true
				if i > 0 && got[i-1].sharePart == op.sharePart {
					require.Less(t, got[i-1].offset, op.offset, "in the order of offsets")
				}
			}
			require.Len(t, got, len(gotSet), "no operation twice")
			require.Equal(t, want, gotSet)
		}

		t.Repeat(map[string]func(*rapid.T){
			"acquire": func(t *rapid.T) {
				p, first := drawPart(t), rapid.Int64Range(0, 9).Draw(t, "first")
				last := first + rapid.Int64Range(0, 4).Draw(t, "more")
				lock := shareLock{
					member:     drawMember(t),
					node:       rapid.Int32Range(0, 1).Draw(t, "node"),
					deadline:   now.Add(time.Duration(rapid.IntRange(1, 5).Draw(t, "lock"))),
					deliveries: rapid.Int16Range(1, 5).Draw(t, "deliveries"),
				}
				s.acquire(p, first, last, lock)
				for offset := first; offset <= last; offset++ {
					l := modelLock{p, offset, lock.member, lock.node, lock.deadline, lock.deliveries, shareTxn{}, 0}
					if old := m.find(p, offset); old != nil {
						*old = l
					} else {
						m.locks = append(m.locks, l)
					}
				}
			},
			"ack": func(t *rapid.T) {
				member, acks := drawMember(t), drawAcks(t, ackGap, ackAccept, ackRelease, ackReject, ackRenew)
				want, end := int16(0), rapid.SampledFrom([]int64{5, 20, 20}).Draw(t, "end")
				beyond := false
				for _, b := range acks.batches {
					if beyond = beyond || want == 0 && b.last >= end; beyond {
						break
					}
					for offset := b.first; offset <= b.last; offset++ {
						if l := m.find(acks.sharePart, offset); l != nil && (l.member != member || l.staged != 0) {
							want = kerr.InvalidRecordState.Code
						}
					}
				}
				require.Equal(t, want, s.checkAcks(member, acks, end))
				if want != 0 || beyond {
					return
				}
				s.ack(acks, now.Add(10))
				for _, b := range acks.batches {
					for offset := b.first; offset <= b.last; offset++ {
						l := m.find(acks.sharePart, offset)
						if l != nil && b.typeAt(offset) == ackRenew {
							l.deadline = now.Add(10)
						} else if l != nil {
							m.take(func(each *modelLock) int8 { return map[bool]int8{true: 1}[each == l] })
						}
					}
				}
			},
			"stage": func(t *rapid.T) {
				member, txn := drawMember(t), drawTxn(t)
				all := []partAcks{drawAcks(t, ackAccept, ackReject)}
				if second := drawAcks(t, ackAccept, ackReject, ackAccept, ackReject, ackRelease); second.sharePart != all[0].sharePart {
					all = append(all, second)
				}
				want, ok := make([]int16, len(all)), true
				for i, acks := range all {
					for _, b := range acks.batches {
						for offset := b.first; offset <= b.last; offset++ {
							l, typ := m.find(acks.sharePart, offset), b.typeAt(offset)
							again := l != nil && l.staged == typ && l.txn == txn
							if typ != ackAccept && typ != ackReject || l == nil || l.member != member || l.staged != 0 && !again {
								want[i], ok = kerr.InvalidRecordState.Code, false
							}
						}
					}
				}
				require.Equal(t, want, s.stage(member, txn, all))
				if !ok {
					return
				}
				for _, acks := range all {
					for _, b := range acks.batches {
						for offset := b.first; offset <= b.last; offset++ {
							l := m.find(acks.sharePart, offset)
							l.txn, l.staged = txn, b.typeAt(offset)
						}
					}
				}
			},
			"resolve": func(t *rapid.T) {
				txn, commit := drawTxn(t), rapid.Bool().Draw(t, "commit")
				want := m.take(func(l *modelLock) int8 {
					if l.staged == 0 || l.txn != txn {
						return 0
					}
					if commit {
						return l.staged
					}
					if !l.deadline.After(now) || !lives(l.member, l.node) {
						return ackRelease
					}
					l.txn, l.staged = shareTxn{}, 0
					return 0
				})
				same(t, want, s.resolve(txn, commit, now, lives))
				require.Empty(t, s.resolve(txn, commit, now, lives), "a second marker does nothing")
			},
			"expire": func(t *rapid.T) {
				now = now.Add(time.Duration(rapid.IntRange(0, 3).Draw(t, "passes")))
				same(t, m.take(func(l *modelLock) int8 {
					if l.deadline.After(now) || m.held && l.staged != 0 {
						return 0
					}
					return ackRelease
				}), s.expire(now))
			},
			"release": func(t *rapid.T) {
				member, topic := drawMember(t), rapid.ByteRange(1, 2).Draw(t, "topic")
				same(t, m.take(func(l *modelLock) int8 {
					if l.member != member || l.part.topic[0] != topic || m.held && l.staged != 0 {
						return 0
					}
					return ackRelease
				}), s.release(member, func(p sharePart, _ int32) bool { return p.topic[0] == topic }))
			},
			"lose": func(t *rapid.T) {
				node := rapid.Int32Range(0, 1).Draw(t, "node")
				same(t, m.take(func(l *modelLock) int8 {
					return map[bool]int8{true: ackRelease}[l.node == node]
				}), s.lose(func(_ sharePart, n int32) bool { return n == node }))
			},
			"hand over": func(t *rapid.T) {
				node := rapid.Int32Range(0, 1).Draw(t, "node")
				same(t, m.take(func(l *modelLock) int8 {
					if l.node == node && m.held && l.staged != 0 {
						l.node = 9 // the next leader's from now on
						return 0
					}
					return map[bool]int8{true: ackRelease}[l.node == node]
				}), s.handOver(9, func(_ sharePart, n int32) bool { return n == node }))
			},
			"": func(t *rapid.T) {
				n, next := 0, time.Time{}
				for p, locks := range s.parts {
					require.NotEmpty(t, locks, "partitions without locks are removed")
					for offset, lock := range locks {
						n++
						l := m.find(p, offset)
						require.NotNil(t, l)
						is := modelLock{p, offset, lock.member, lock.node, lock.deadline, lock.deliveries, lock.txn, lock.staged}
						require.Equal(t, *l, is)
					}
				}
				require.Len(t, m.locks, n)
				for _, l := range m.locks {
					if !(m.held && l.staged != 0) && (next.IsZero() || l.deadline.Before(next)) {
						next = l.deadline
					}
				}
				require.Equal(t, next, s.nextExpiry())
			},
		})
	})
}

// Records that kfake rejects as a batch are retried separately, once each.
func TestHalves(t *testing.T) {
	var single func(partAcks) []int64
	single = func(p partAcks) (offsets []int64) {
		halves := p.halves()
		if len(halves) == 0 {
			require.Len(t, p.batches, 1)
			require.Equal(t, p.batches[0].first, p.batches[0].last)
			return []int64{p.batches[0].first}
		}
		for _, half := range halves {
			offsets = append(offsets, single(half)...)
		}
		return offsets
	}
	require.Equal(t, []int64{0, 1, 2, 5, 7, 8, 9, 10}, single(partAcks{part(1, 0), []ackBatch{
		{0, 2, []int8{ackRelease}}, {5, 5, []int8{ackReject}}, {7, 10, []int8{ackRelease}},
	}}))
}

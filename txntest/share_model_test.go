package txntest_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"pgregory.net/rapid"

	"github.com/ktxn/ktxn/txntest"
)

// modelRecord is a record with its state in the group.
type modelRecord struct {
	holder     int // member, -1: nobody
	until      time.Duration
	staged     int8
	txn        int
	deliveries int16
	done       bool
}

// shareModel is a simple share group: with one partition, two members and two
// transactional IDs.
type shareModel struct {
	held    bool
	now     time.Duration
	records []modelRecord
	session [2]bool
}

const modelLock, modelLimit = time.Minute, 5

func (m *shareModel) release(r *modelRecord) {
	r.holder, r.staged = -1, 0
	r.done = r.deliveries >= modelLimit
}

func (m *shareModel) start() int64 {
	for i, r := range m.records {
		if !r.done {
			return int64(i)
		}
	}
	return int64(len(m.records))
}

// end returns the offset after the last record that was ever acquired.
func (m *shareModel) end() int64 {
	end := m.start()
	for i, r := range m.records {
		if r.deliveries > 0 {
			end = max(end, int64(i)+1)
		}
	}
	return end
}

// isNearLimit reports whether a record awaits one of its last two deliveries, so that a fetch may get fewer records.
func (m *shareModel) isNearLimit() bool {
	return slices.ContainsFunc(m.records, func(r modelRecord) bool { return !r.done && r.holder < 0 && r.deliveries >= modelLimit-2 })
}

func (m *shareModel) fetch(member, n int) (all []got) {
	m.session[member] = true
	for i := range m.records {
		if r := &m.records[i]; !r.done && r.holder < 0 && n > 0 {
			r.holder, r.until = member, m.now+modelLock
			r.deliveries++
			all = append(all, got{0, int64(i), int64(i), r.deliveries})
			n--
		}
	}
	return all
}

func (m *shareModel) ack(member int, first, last int64, typ int8) int16 {
	if last >= m.end() {
		return kerr.InvalidRequest.Code // before all else
	}
	for i := max(first, m.start()); i <= last; i++ {
		if r := m.records[i]; r.done || r.holder != member || r.staged != 0 {
			return kerr.InvalidRecordState.Code
		}
	}
	for i := max(first, m.start()); i <= last; i++ {
		r := &m.records[i]
		switch typ {
		case renew:
			r.until = m.now + modelLock
		case release:
			m.release(r)
		default:
			r.holder, r.done = -1, true
		}
	}
	return 0
}

func (m *shareModel) stage(member, txn int, first, last int64, typ int8) int16 {
	if last >= m.end() {
		return kerr.InvalidRequest.Code
	}
	for i := first; i <= last; i++ {
		r := m.records[i]
		if r.done || r.holder != member || r.staged != 0 && (r.txn != txn || r.staged != typ) {
			return kerr.InvalidRecordState.Code
		}
	}
	for i := first; i <= last; i++ {
		m.records[i].staged, m.records[i].txn = typ, txn
	}
	return 0
}

func (m *shareModel) resolve(txn int, commit bool) {
	for i := range m.records {
		switch r := &m.records[i]; {
		case r.staged == 0 || r.txn != txn:
		case commit:
			r.holder, r.staged, r.done = -1, 0, true
		case m.session[r.holder] && r.until > m.now:
			r.staged = 0
		default:
			m.release(r)
		}
	}
}

// drop releases the records that which chooses, unless they are held.
func (m *shareModel) drop(which func(modelRecord) bool) {
	for i := range m.records {
		if r := &m.records[i]; r.holder >= 0 && which(*r) && !(m.held && r.staged != 0) {
			m.release(r)
		}
	}
}

func TestShareGroupAgainstModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		held := rapid.Bool().Draw(rt, "held")
		mode := map[bool]txntest.LockMode{false: txntest.LocksExpire, true: txntest.LocksHeld}[held]
		c, err := txntest.Start(txntest.NumBrokers(1), txntest.SeedTopics(1, "t"), txntest.KIP1289(mode),
			txntest.KfakeOpts(kfake.BrokerConfigs(map[string]string{"transaction.max.timeout.ms": "86400000"})))
		require.NoError(rt, err)
		defer c.Close()
		groupConfigs(t, c.Opts(), "g", map[string]string{
			"share.auto.offset.reset": "earliest", "share.record.lock.duration.ms": fmt.Sprint(modelLock.Milliseconds()),
		})
		producer := kgoClient(t, c, kgo.DefaultProduceTopic("t"))
		defer producer.Close()
		var (
			members [2]*sharer
			txns    [2]*raw
			owners  [2]owner
			m       = &shareModel{held: held}
		)
		for i := range members {
			members[i] = shareOn(t, c.Opts(), 0, "g", "t")
			txns[i] = rawOn(t, c.Opts(), 0, fmt.Sprint("id", i), "t")
			txns[i].timeout = 24 * time.Hour
			owners[i] = txns[i].init()
			defer members[i].cl.Close()
			defer txns[i].cl.Close()
		}
		members[0].epoch = members[0].heartbeat(members[0].epoch).MemberEpoch

		member := func(rt *rapid.T) int { return rapid.IntRange(0, 1).Draw(rt, "member") }
		txn := func(rt *rapid.T) int { return rapid.IntRange(0, 1).Draw(rt, "txn") }
		span := func(rt *rapid.T) (first, last int64) {
			first = rapid.Int64Range(0, int64(len(m.records))+1).Draw(rt, "first")
			return first, first + rapid.Int64Range(0, 3).Draw(rt, "more")
		}
		steps := 0
		rt.Repeat(map[string]func(*rapid.T){
			"produce": func(rt *rapid.T) {
				require.NoError(rt, producer.ProduceSync(t.Context(), kgo.StringRecord("x")).FirstErr())
				m.records = append(m.records, modelRecord{holder: -1})
			},
			"fetch": func(rt *rapid.T) {
				i, n := member(rt), rapid.IntRange(1, 4).Draw(rt, "max")
				all := members[i].fetch(func(req *kmsg.ShareFetchRequest) { req.MaxRecords, req.ShareAcquireMode = int32(n), 1 })
				if m.isNearLimit() { // share_redelivery_test.go has the exact number
					n = min(n, max(1, len(split(all))))
				}
				require.Equal(rt, m.fetch(i, n), split(all))
			},
			"ack": func(rt *rapid.T) {
				i := member(rt)
				if !m.session[i] {
					return
				}
				first, last := span(rt)
				typ := rapid.SampledFrom([]int8{gap, accept, release, reject, renew}).Draw(rt, "type")
				require.Equal(rt, m.ack(i, first, last, typ), members[i].ack(ack{first, last, []int8{typ}}))
			},
			"stage": func(rt *rapid.T) {
				i, x := member(rt), txn(rt)
				first, last := span(rt)
				typ := rapid.SampledFrom([]int8{accept, reject}).Draw(rt, "type")
				want := m.stage(i, x, first, last, typ)
				require.Equal(rt, fmt.Sprintf("0: [%d]", want), codes(members[i].stage(txns[x], owners[x], acks(members[i], ack{first, last, []int8{typ}}))))
			},
			"end": func(rt *rapid.T) {
				x, commit := txn(rt), rapid.Bool().Draw(rt, "commit")
				code, next := txns[x].endTxnUntilDone(owners[x], commit, 5)
				if code == kerr.InvalidTxnState.Code && commit {
					return // of nothing
				}
				require.Zero(rt, code)
				owners[x] = next
				m.resolve(x, commit)
			},
			"final": func(rt *rapid.T) {
				i := member(rt)
				if !m.session[i] {
					return
				}
				require.Zero(rt, members[i].tryAck(-1, false).ErrorCode)
				members[i].next = 0
				m.session[i] = false
				m.drop(func(r modelRecord) bool { return r.holder == i })
			},
			"advance": func(rt *rapid.T) {
				d := time.Duration(rapid.IntRange(1, 6).Draw(rt, "tens")) * 10 * time.Second
				c.Advance(d)
				m.now += d
				m.drop(func(r modelRecord) bool { return r.until <= m.now })
			},
			"lose": func(rt *rapid.T) {
				if steps++; steps%5 != 0 {
					return // rarely
				}
				c.LoseShareState("g")
				for i := range m.records {
					if r := &m.records[i]; r.holder >= 0 {
						m.release(r)
					}
				}
			},
		})
	})
}

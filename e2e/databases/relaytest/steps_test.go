package relaytest_test

import (
	"bytes"
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/tier"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txntest"
)

// step is a statement or a request of a relay that starts with a backlog.
type step struct {
	name    string
	prepare func(*shop)

	statement string
	key       kmsg.Key // if there is no statement
	// mark is in the body of the request. For an EndTxn, it is in that of an earlier Produce.
	mark string
	skip int
}

// boxMark stands for the key of the receipts, which is random.
const boxMark = "box"

var (
	takeLease   = step{name: "take lease", statement: sqlTakeLease}
	initialize  = step{name: "InitProducerId", key: kmsg.InitProducerID}
	selectRows  = step{name: "select", statement: sqlSelect}
	produceRows = step{name: "Produce of rows", key: kmsg.Produce, mark: rowMark}
	commitRows  = step{name: "EndTxn of rows", key: kmsg.EndTxn, mark: rowMark}

	steps = []step{
		{name: "read lease", statement: sqlReadState},
		takeLease,
		{name: "read state", statement: sqlReadState, skip: 1},
		{name: "read pending topics", statement: sqlTopics},
		{name: "CreateTopics", key: kmsg.CreateTopics},
		initialize,
		{name: "Produce of start record", key: kmsg.Produce, mark: "start"},
		{name: "EndTxn of start record", key: kmsg.EndTxn, mark: "start"},
		{name: "set position", prepare: reset, statement: sqlPosition},
		{name: "Fetch of receipts", prepare: crashPredecessor, key: kmsg.Fetch},
		{name: "replayed delete", prepare: crashPredecessor, statement: sqlDelete},
		{name: "replayed advance", prepare: crashPredecessor, statement: sqlAdvance},
		{name: "Produce of first receipt", key: kmsg.Produce, mark: boxMark},
		{name: "EndTxn of first receipt", key: kmsg.EndTxn, mark: boxMark},
		{name: "first advance", statement: sqlAdvance},
		selectRows,
		{name: "topic lookup", key: kmsg.Metadata, mark: "orders"},
		{name: "Produce of receipt", key: kmsg.Produce, mark: boxMark, skip: 1},
		produceRows,
		commitRows,
		{name: "delete", statement: sqlDelete},
		{name: "advance", statement: sqlAdvance, skip: 1},
		{name: "set aside", prepare: corruptFirstRow, statement: sqlSetAside},
	}
)

var smallBatches = outbox.BatchSize(4)

func reset(s *shop)           { require.NoError(s, s.box.Reset(s.Context(), s.db)) }
func corruptFirstRow(s *shop) { s.exec(`UPDATE {} SET headers = ? WHERE id = 1`, corruptHeaders) }
func crashPredecessor(s *shop) {
	s.leaveUndeleted(smallBatches)
	s.exec(`UPDATE {_state} SET owner = ''`)
}

// breakpoint holds a process just before a step takes effect, or just after.
type breakpoint struct {
	await, resume func()
}

// breakAt must be called before the process is started. With crashes, the process is dead once await returns.
func (p *process) breakAt(at step, isAfter, crashes bool) breakpoint {
	s := p.shop
	if at.statement != "" {
		f := sqlfault.Fault{Match: at.statement, Skip: at.skip, Action: pick(isAfter, sqlfault.FreezeAfter, sqlfault.FreezeBefore)}
		if crashes {
			f.Action, f.OnHit = pick(isAfter, sqlfault.FailAfter, sqlfault.FailBefore), p.crash
		}
		fault := p.sql.Inject(f)
		return breakpoint{func() { s.awaitHit(fault) }, fault.Release}
	}
	mark := []byte(at.mark)
	if at.mark == boxMark {
		mark = []byte(query[string](s, `SELECT box FROM {_state}`))
	}
	selected := p.sql.Inject(sqlfault.Fault{Match: pick(at.key == kmsg.Metadata, sqlSelect, "^$")})
	var isProduced atomic.Bool
	fault := p.net.Inject(faultnet.Fault{
		Key: faultnet.Any, Node: faultnet.Any, Skip: at.skip, Action: pick(isAfter, faultnet.Delay, faultnet.DelayRequest),
		Match: func(r faultnet.Request) bool {
			key, hasMark := kmsg.Key(r.Key), bytes.Contains(r.Body, mark)
			if key == kmsg.Produce && hasMark {
				isProduced.Store(true)
			}
			switch at.key {
			case kmsg.EndTxn:
				hasMark = isProduced.Load()
			case kmsg.Metadata:
				hasMark = hasMark && selected.Hits() > 0
			}
			return key == at.key && hasMark
		},
	})
	return breakpoint{resume: fault.Remove, await: func() {
		s.awaitHit(fault)
		if isAfter {
			ctx, cancel := context.WithTimeout(s.Context(), patience)
			defer cancel()
			require.NoError(s, fault.WaitApplied(ctx))
		}
		if crashes {
			p.crash()
		}
	}}
}

// freezeAt starts the process and returns once it is held.
func (p *process) freezeAt(at step, isAfter bool) (resume func()) {
	b := p.breakAt(at, isAfter, false)
	p.start()
	b.await()
	return b.resume
}

func pick[T any](condition bool, ifTrue, ifFalse T) T {
	if condition {
		return ifTrue
	}
	return ifFalse
}

// atEachStep gives test a shop with a backlog of several batches. Transaction version 0 changes only the
// requests, so one database is enough for it.
func atEachStep(t *testing.T, test func(s *shop, at step, isAfter bool)) {
	t.Parallel()
	run := func(k dbtest.Kind, version int16) {
		table := steps
		if k == dbtest.SQLite {
			table = tier.Cells(steps)
		}
		for _, at := range table {
			for _, isAfter := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s/TV%d/%s %s", k, version, pick(isAfter, "after", "before"), at.name), func(t *testing.T) {
					s := newShop(t, k, txntest.TransactionVersion(version))
					s.add(10)
					if at.prepare != nil {
						at.prepare(s)
					}
					test(s, at, isAfter)
				})
			}
		}
	}
	for _, k := range dbtest.Kinds() {
		run(k, 2)
	}
	run(dbtest.SQLite, 0)
}

// takeOver starts a successor, and waits until it has sent everything.
func takeOver(s *shop, at step) *process {
	s.add(3)
	successor := s.start(eager, outbox.BatchSize(7)) // its batches differ from the predecessor's
	if at.statement == sqlSetAside {
		s.awaitFailed(1)
		s.exec(`UPDATE {} SET headers = NULL`)
		require.NoError(s, s.box.PutBack(s.Context(), s.db))
	}
	successor.awaitRows(0)
	return successor
}

func TestCrashAtAnyStepLosesAndRepeatsNothing(t *testing.T) {
	atEachStep(t, func(s *shop, at step, isAfter bool) {
		victim := s.process(unaware, smallBatches)
		b := victim.breakAt(at, isAfter, true)
		victim.start()
		b.await()

		takeOver(s, at).stop()
		s.verify()
	})
}

func TestFreezeAtAnyStepLosesAndRepeatsNothing(t *testing.T) {
	atEachStep(t, func(s *shop, at step, isAfter bool) {
		zombie := s.process(unaware, smallBatches, outbox.PollEvery(5*time.Millisecond))
		wake := zombie.freezeAt(at, isAfter)
		successor := takeOver(s, at)

		// The zombie may win the ID back for a while. Both get rows to compete for, until it stands by.
		hasReadState := zombie.sql.Inject(sqlfault.Fault{Match: sqlReadState})
		wake()
		zombie.await("the zombie to stand by", func() bool {
			s.add(2)
			successor.awaitRows(0)
			return hasReadState.Hits() > 0 && !zombie.Status().Active
		})
		s.add(2)
		successor.awaitRows(0)
		zombie.stop()
		successor.stop()
		s.verify()
	})
}

// The process survives, and must find out what has happened.
func TestLostConnectionAtAnyStepLosesAndRepeatsNothing(t *testing.T) {
	t.Parallel()
	for _, at := range steps {
		for _, isAfter := range []bool{false, true} {
			t.Run(pick(isAfter, "after ", "before ")+at.name, func(t *testing.T) {
				s := newShop(t, dbtest.SQLite)
				s.add(10)
				if at.prepare != nil {
					at.prepare(s)
				}
				p := s.process(smallBatches)
				if at.statement != "" {
					fault := p.sql.Inject(sqlfault.Fault{Match: at.statement, Skip: at.skip, Action: pick(isAfter, sqlfault.FailAfter, sqlfault.FailBefore)})
					p.start()
					s.awaitHit(fault)
				} else {
					p.freezeAt(at, isAfter)
					p.net.DownAll()
					p.net.UpAll()
				}
				if at.statement == sqlSetAside {
					s.awaitFailed(1)
					s.exec(`UPDATE {} SET headers = NULL`)
					require.NoError(s, s.box.PutBack(s.Context(), s.db))
				}
				p.awaitRows(0)
				p.stop()
				s.verify()
			})
		}
	}
}

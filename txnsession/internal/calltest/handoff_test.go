package calltest_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestRandomHandOffs(t *testing.T) {
	runSeeds(t, misuseSeeds, func(t *testing.T, seed uint64, seen *coverage) {
		t.Helper()
		seen.require(callPoolPrepare, callPoolErr)
		h := newHandOffs(t, newDice(seed, seen))
		for range 3 + h.intN(8) {
			h.step()
		}
		h.recoverLatest()
		h.check(h.shutDown())
	})
}

const (
	writerPrefix = "writer"
	writerID     = writerPrefix + "-0" // also that of a pool of one

	handOffTimeout  = 30 * time.Second // of a transaction
	handOffPatience = 12 * time.Second // of a call
)

// handOffs is a seed in which writers with one transactional ID follow one another, and other processes end their
// transactions. One process acts at a time.
type handOffs struct {
	*scene
	isTV2           bool
	canKeepPrepared bool

	writer   *writer // the latest; it may be dead
	replaced *writer // an earlier one that still runs, or nil
	batches  []*batch
	tickets  []ticket // everything that was ever saved
	strays   []stray
}

// batch is one transaction of a writer.
type batch struct {
	name     string
	identity identity
	began    time.Time
	values   []string // of the records that were passed to Produce

	isLate      bool // its writer had been replaced before it began
	isPrepared  bool
	isSaved     bool
	wasLeftover bool // the coordinator has listed it as open
	mayCommit   bool // it was saved, or its writer has asked to commit it
	mayBeLost   bool // a call was made that aborts it if it is still open
	mustCommit  bool // it was recovered properly and in time
	conclusions []conclusion
}

// conclusion is what a result of the library has told the program about a batch.
type conclusion struct {
	verdict   txnsession.Verdict
	source    string
	hadWarned bool // the process had logged that the transaction has no records
	isOutcome bool // it comes from Outcome, and not from a call that ends a transaction
}

func (b *batch) isEmpty() bool { return len(b.values) == 0 }

// ticket is a batch in the form in which it was handed off.
type ticket struct {
	batch  *batch
	form   string
	txn    txnsession.PreparedTxn
	isBare bool // it has only the transactional ID, the producer ID and the epoch
}

func (t ticket) String() string { return t.batch.name + " as " + t.form }

// stray is an open transaction that a cleanup has found, and that nobody had saved.
type stray struct {
	batch    *batch
	leftover txnsession.Leftover
}

func newHandOffs(t *testing.T, d *dice) *handOffs {
	t.Helper()
	version := pick[int16](d, 0, 2, 2)
	h := &handOffs{isTV2: version == 2, canKeepPrepared: version == 2 && d.oneIn(2)}
	opts := []txntest.Opt{
		txntest.NumBrokers(pick(d, 1, 1, 3)), txntest.SeedTopics(pick[int32](d, 1, 2), topics...), txntest.TransactionVersion(version),
	}
	if h.canKeepPrepared {
		opts = append(opts, txntest.KIP939())
	}
	h.scene = newScene(t, d, opts...)
	h.tell(fmt.Sprint("transaction version ", version, ", KIP-939 ", h.canKeepPrepared))
	return h
}

// step lets the writer run a transaction, and then lets anything else happen.
func (h *handOffs) step() {
	if h.writer == nil || h.writer.isDead() {
		h.restart()
	} else if h.sometimes("replace a writer that still runs", 6) {
		h.replaced = h.writer
		h.startWriter()
	}
	h.writer.transact()
	h.meanwhile()
}

// meanwhile is what may happen between two calls of the writer.
func (h *handOffs) meanwhile() {
	testkit.Pause(pick(h.dice, 0, time.Millisecond, time.Second))
	if len(h.tickets) > 0 && h.sometimes("recover late, or again", 3) {
		h.recoverTicket(pick(h.dice, h.tickets...))
	}
	if len(h.strays) > 0 && h.sometimes("abort a leftover again", 3) {
		h.abortStray(pick(h.dice, h.strays...))
	}
	if h.sometimes("let a transaction time out", 20) {
		testkit.Pause(handOffTimeout + 11*time.Second) // the coordinator looks every 10 s
	}
	if zombie := h.replaced; zombie != nil && h.seen.note("a replaced writer continues", h.oneIn(2)) {
		h.replaced = nil
		zombie.transact()
		zombie.kill()
	}
}

// restart follows the death of a writer.
func (h *handOffs) restart() {
	if h.sometimes("clean up leftovers", 1) {
		h.cleanUp()
	}
	if !h.sometimes("Initialize before the recovery", 3) {
		h.recoverLatest()
	}
	h.startWriter()
}

// takeOver notes that a session is about to abort whatever is open.
func (h *handOffs) takeOver() {
	for _, b := range h.batches {
		b.mayBeLost = true
	}
}

// save hands a prepared batch off in one of its forms. accessors are what the session reported after Prepare.
func (h *handOffs) save(b *batch, txn txnsession.PreparedTxn, accessors identity) ticket {
	t := ticket{batch: b, txn: txn, form: pick(h.dice, "PreparedTxn", "text", "PreparedState", "accessors")}
	var err error
	switch t.form {
	case "text":
		t.txn, err = txnsession.ParsePreparedTxn(txn.String())
	case "PreparedState":
		t.txn, err = txnsession.ParsePreparedState(txn.TransactionalID, txn.PreparedState())
		t.isBare = true
	case "accessors":
		t = bareTicket(b, accessors)
	}
	require.NoError(h, err)
	h.store(t)
	return t
}

func bareTicket(b *batch, of identity) ticket {
	txn := txnsession.PreparedTxn{TransactionalID: writerID, ProducerID: of.id, ProducerEpoch: of.epoch}
	return ticket{batch: b, form: "accessors", txn: txn, isBare: true}
}

func (h *handOffs) store(t ticket) {
	h.tell(fmt.Sprint("saved ", t, ": ", t.txn))
	t.batch.isSaved, t.batch.mayCommit = true, true
	h.tickets = append(h.tickets, t)
}

// shutDown ends every transaction, and returns what is committed then.
func (h *handOffs) shutDown() map[string]int {
	for _, p := range h.processes {
		p.kill()
	}
	h.cluster.Advance(2 * handOffTimeout)
	return h.committedValues(topics...)
}

package repairsim

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
)

// outcome is what the application was told about a transaction.
type outcome uint8

const (
	notCommitted outcome = iota
	committed
	inDoubt // either, but not in part
)

// place identifies a group's offset of consumed.
type place struct {
	group string
	slot  int32
}

// txn is what a transaction has tried to write.
type txn struct {
	id      string // or the prefix of a pool's IDs
	values  []string
	to      []topicPartition // of the values
	offsets map[place]int64
	outcome outcome
}

func (w *world) newTxn(id string) *txn {
	w.txns = append(w.txns, &txn{id: id, offsets: make(map[place]int64)})
	return w.txns[len(w.txns)-1]
}

// next returns a number that no other value or offset has.
func (w *world) next() int64 {
	w.serial++
	return w.serial
}

func (w *world) newRecord(t *txn, topic string, partition int32) *kgo.Record {
	value := fmt.Sprint("v", w.next())
	t.values, t.to = append(t.values, value), append(t.to, topicPartition{topic, partition})
	return &kgo.Record{Topic: topic, Partition: partition, Value: []byte(value)}
}

func (w *world) newRecords(t *txn) (records []*kgo.Record) {
	if w.lossy && len(t.to) > 0 && w.oneIn(2) { // a leader that has lost the transaction's marker accepts this one
		again := pick(w, t.to...)
		return append(records, w.newRecord(t, again.topic, again.partition))
	}
	for range pick(w, 1, 1, 2, 6, 6) {
		records = append(records, w.newRecord(t, pick(w, outputs[0], outputs[0], outputs[1]), w.rng.Int32N(shortPartition)))
	}
	return records
}

func describe(records []*kgo.Record) string {
	var all []string
	for _, r := range records {
		all = append(all, fmt.Sprintf("%s to %s/%d", r.Value, r.Topic, r.Partition))
	}
	return strings.Join(all, ", ")
}

func (w *world) stopFaults() {
	w.logf("the script is over")
	w.awaitCalm()
	for _, p := range w.processes {
		p.fuse.Store(0)
		for _, cut := range p.cuts {
			cut.Remove()
		}
	}
}

// finishHealthy requires that every ID can still commit, ends what is open, and compares what consumers see.
func (w *world) finishHealthy() {
	w.stopFaults()
	if w.oneIn(2) { // so that a background check sees what the script has left open
		w.idle(21 * time.Second)
	}
	for _, wr := range w.writers {
		if wr.isOpen() {
			w.conclude(wr, w.oneIn(2))
		}
		require.True(w, w.canCommit(wr), "stall: %s cannot commit", wr.id)
	}
	if !slices.ContainsFunc(w.members, (*member).isRunning) {
		w.startMember()
	}
	w.idle(25 * time.Second) // for the background checks
	if w.short {
		require.Equal(w, []string{stuckID}, w.transactions("PrepareCommit", "PrepareAbort"), "stall: an ID waits for a partition that it never wrote to")
		require.NoError(w, w.cluster.RestartNode(w.nodes))
		w.events.add(eventShort, 1)
	}
	for len(w.neighbors) > 0 {
		w.neighborEnds()
	}
	visible := w.settle(w.inputs)
	stored := w.committedOffsets()
	values, offsets := w.expected(visible, stored)
	require.ElementsMatch(w, values, visible, "changed data: A is what was committed, B what consumers see")
	require.Equal(w, offsets, stored, "changed offsets")
	w.events.add(eventLoopOutput, len(w.inputs))
}

// canCommit commits one more transaction. It allows an attempt each for a failed session, and for
// ErrLostMarker in a topic and in a group.
func (w *world) canCommit(wr *writer) bool {
	for range 4 {
		if w.begin(wr) && w.write(wr) && (!w.offsets || w.send(wr, place{groups[0], w.newSlot()}, w.next())) && w.end(wr, true) {
			return true
		}
	}
	return false
}

func (w *world) transactions(states ...string) []string {
	listed, err := kadm.NewClient(w.admin).ListTransactions(w.ctx(), nil, states)
	require.NoError(w, err)
	return listed.TransactionalIDs()
}

// settle waits until the loop has copied inputs and its dead members' transactions are over, and returns what
// consumers see.
func (w *world) settle(inputs []string) (visible []string) {
	for deadline := time.Now().Add(5 * time.Minute); time.Now().Before(deadline); w.idle(20 * time.Second) {
		if len(w.transactions("Ongoing", "PrepareCommit", "PrepareAbort")) > 0 {
			continue
		}
		visible = nil
		for _, topic := range outputs {
			records, err := w.cluster.ReadCommitted(w.ctx(), topic)
			require.NoError(w, err)
			visible = append(visible, testkit.Values(records)...)
		}
		if !slices.ContainsFunc(inputs, func(value string) bool { return !slices.Contains(visible, value) }) {
			return visible
		}
	}
	require.Empty(w, w.transactions("Ongoing", "PrepareCommit", "PrepareAbort"), "stall: transactions stay open")
	require.Subset(w, visible, inputs, "stall: the loop's output is incomplete")
	return visible
}

// expected returns the records and offsets of the committed transactions. One in doubt counts if any part of
// it shows.
func (w *world) expected(visible []string, stored map[place]int64) (values []string, offsets map[place]int64) {
	values, offsets = slices.Clone(w.inputs), make(map[place]int64)
	for _, t := range w.txns {
		if t.outcome == committed || t.outcome == inDoubt && t.showsIn(visible, stored) {
			values = append(values, t.values...)
			maps.Copy(offsets, t.offsets)
		}
	}
	return values, offsets
}

func (t *txn) showsIn(visible []string, stored map[place]int64) bool {
	for at, offset := range t.offsets {
		if stored[at] == offset {
			return true
		}
	}
	return len(t.values) > 0 && slices.Contains(visible, t.values[0])
}

func (w *world) committedOffsets() map[place]int64 {
	all := make(map[place]int64)
	for _, group := range groups {
		offsets, err := kadm.NewClient(w.admin).FetchOffsets(kadm.RequireStable(w.ctx()), group)
		require.NoError(w, err)
		require.NoError(w, offsets.Error())
		offsets.Each(func(o kadm.OffsetResponse) {
			if o.At > 0 {
				all[place{group, o.Partition}] = o.At
			}
		})
	}
	return all
}

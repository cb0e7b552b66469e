package shareconsumer

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/share/claimlog"
)

// notes gathers what the claim log must learn beside claims, so that the finder takes nothing else for a dropped
// record. protocol.mu guards it.
//
// A record that is accepted or rejected outside a transaction is noted before its mark is sent. In the opposite order,
// a crash in between would leave a record that the group has passed without a trace. It would come back, or stop the
// next member as if an operator had skipped it. The note finishes the record, so its result is that of the mark.
type notes struct {
	claims *claims

	waiting   []*lockedRecord // marked records that await their note
	isWriting bool            // a note of marked records is being written

	// gaps has acquired offsets without a record, such as transaction markers. They save the finder a fetch, and are not
	// worth a request of their own, so the next claim or note carries them.
	gaps map[claimlog.Partition]claimlog.Ranges
	// redelivered has the offset after each partition's last redelivered record, until the log has it.
	redelivered map[claimlog.Partition]int64
}

// maxGaps limits the ranges of gaps that are remembered per partition.
const maxGaps = 1000

// sawGaps takes a fetch's acknowledgements of offsets for which it has no record. mu is held.
func (n *notes) sawGaps(p claimlog.Partition, acks []ackRange) {
	for _, a := range acks {
		isEmpty := a.status == 0 // the others are batches that cannot be read
		if isEmpty && len(n.gaps[p]) < maxGaps {
			addRange(n.gaps, p, a.first, a.last)
		}
	}
}

// takeGaps returns the gaps for a claim or note, and forgets them. If that write fails, the finder fetches them. mu is held.
func (n *notes) takeGaps() map[claimlog.Partition]claimlog.Ranges {
	if len(n.gaps) == 0 {
		return nil
	}
	gaps := n.gaps
	n.gaps = make(map[claimlog.Partition]claimlog.Ranges)
	return gaps
}

func addRange(to map[claimlog.Partition]claimlog.Ranges, p claimlog.Partition, first, last int64) {
	ranges := to[p]
	ranges.Add(claimlog.Range{First: first, Last: last})
	to[p] = ranges
}

// sawRedelivered remembers that the group may drop, or has dropped, the records below an offset. mu is held.
func (n *notes) sawRedelivered(p claimlog.Partition, below int64) {
	if below > n.redelivered[p] {
		n.redelivered[p] = below
	}
}

// writeRedelivered writes the offsets that sawRedelivered has gathered. mu is not held.
func (n *notes) writeRedelivered(ctx context.Context) error {
	pr := n.claims.proto
	pr.mu.Lock()
	below := maps.Clone(n.redelivered)
	pr.mu.Unlock()
	if len(below) == 0 {
		return nil
	}
	if err := n.claims.log.NoteRedelivered(ctx, below); err != nil {
		return err
	}
	pr.mu.Lock()
	defer pr.mu.Unlock()
	maps.DeleteFunc(n.redelivered, func(p claimlog.Partition, offset int64) bool { return offset == below[p] })
	return nil
}

// marked makes a mark wait for a note if it finishes a record that has no claim. mu is held.
func (n *notes) marked(r *lockedRecord) {
	isFinal := r.status == kgo.AckAccept || r.status == kgo.AckReject
	if isFinal && !r.committed {
		r.awaitsNote = true
		n.waiting = append(n.waiting, r)
	}
}

// startWriting starts to write a note of the waiting records, unless one is being written. mu is held.
func (n *notes) startWriting() {
	pr := n.claims.proto
	if n.isWriting {
		return
	}
	recs := n.waiting // even those whose lock is lost by now, which may have been their last
	n.waiting = nil
	if len(recs) == 0 {
		return
	}
	if pr.life.Err() != nil {
		n.settle(recs, ErrClosed)
		return
	}
	offsets := make(map[claimlog.Partition]claimlog.Ranges)
	maps.Copy(offsets, n.takeGaps())
	for p, ofPartition := range byPartition(recs) {
		for _, a := range ackRanges(ofPartition) {
			addRange(offsets, p.logKey(), a.first, a.last)
		}
	}
	n.isWriting = true
	pr.work.Go(func() { n.written(recs, n.claims.log.Note(pr.life, offsets)) })
}

// written takes the result of a note. mu is not held.
func (n *notes) written(recs []*lockedRecord, err error) {
	cl, pr := n.claims, n.claims.proto
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	n.isWriting = false
	cl.hasFinished = cl.hasFinished || err == nil
	cl.txns.writeFault.note(err)
	n.settle(recs, err)
	if err != nil && !pr.isClosing() {
		pr.pollErr = err
	}
	if slices.ContainsFunc(n.waiting, needsOnlyNote) {
		n.startWriting() // no request to a leader will ask for it
	}
	cl.txns.resume()
}

// settle lets the marks of recs be sent, or fails them with the error of their note. mu is held.
func (n *notes) settle(recs []*lockedRecord, err error) {
	pr := n.claims.proto
	for p, ofPartition := range byPartition(recs) {
		var finished, forLeader []*lockedRecord
		for _, r := range ofPartition {
			r.awaitsNote = false
			r.isNoted = err == nil
			switch {
			case needsOnlyNote(r):
				finished = append(finished, r)
			case r.stage == marked:
				forLeader = append(forLeader, r)
			}
		}
		for _, a := range ackRanges(finished) {
			pr.finishAck(p, a, err)
		}
		if err != nil {
			pr.failAcks(p, p.withdraw(forLeader), err)
		}
	}
}

// needsOnlyNote reports whether no leader will get a record's mark.
func needsOnlyNote(r *lockedRecord) bool { return r.from.needsNoLock || r.isUnsendable }

// close writes the gaps and the redelivered offsets that are left. mu is not held.
func (n *notes) close(ctx context.Context) error {
	pr := n.claims.proto
	pr.mu.Lock()
	gaps := n.takeGaps()
	pr.mu.Unlock()
	return errors.Join(n.writeRedelivered(ctx), n.claims.log.Note(ctx, gaps))
}

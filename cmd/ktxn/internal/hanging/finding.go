package hanging

import (
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Cause is why a transaction is open in a partition. The values appear in JSON output.
type Cause string

// The causes.
const (
	Open         Cause = "open"         // its producer has not ended it
	TwoPhase     Cause = "two_phase"    // the same, and it never times out
	Ending       Cause = "ending"       // the coordinator is writing its markers
	LostMarker   Cause = "lost_marker"  // the coordinator has completed it
	Orphaned     Cause = "orphaned"     // no coordinator knows the producer ID
	Unidentified Cause = "unidentified" // an ACL or an outage may hide its transactional ID
)

// Outcome is the kind of a marker, or empty if that is not known.
type Outcome string

// The outcomes.
const (
	Commit Outcome = "commit"
	Abort  Outcome = "abort"
)

func (o Outcome) past() string {
	if o == Commit {
		return "committed"
	}
	return "aborted"
}

// Finding is a transaction that is open in a partition.
type Finding struct {
	Partition
	Offset     int64 // the offset of the transaction's first record, which identifies it
	ProducerID int64
	Epoch      int16  // the epoch of the transaction's last record
	Group      string // in __consumer_offsets, the group whose offsets the transaction holds
	Cause      Cause
	Owner      *Owner // nil if the cause is Orphaned or Unidentified

	// These fields are set only if [Finding.NeedsMarker] is true.
	Outcome  Outcome // the proven outcome, if any
	Likely   Outcome // the outcome that is not proven, but of which there are signs
	Evidence string  // the proof, or why there is none

	producer producer
	topicID  [16]byte
	preTV2   bool   // the cluster's transaction version is below 2
	doubt    error  // why the transactional ID may be hidden, if the cause is Unidentified
	first    *batch // the transaction's first batch; nil if it is unreadable
	firstErr error

	keys       []kmsg.OffsetCommitKey // the keys of the transaction's records in __consumer_offsets
	hasAllKeys bool
}

func (c *Cluster) newFinding(in Partition, p producer, all owners) *Finding {
	f := &Finding{
		Partition: in, Offset: p.CurrentTxnStartOffset, ProducerID: p.ProducerID, Epoch: int16(p.ProducerEpoch),
		Owner: all.of[p.ProducerID], producer: p, topicID: c.topics[in.Topic].id,
	}
	switch o := f.Owner; {
	case o == nil && all.doubt != nil:
		f.Cause = Unidentified
		f.doubt = all.doubt
	case o == nil:
		f.Cause = Orphaned
	// An earlier transaction's marker may be missing even if the partition is listed. But then a
	// marker of ours could also end the current transaction.
	case o.isIdle() || !o.partitions[in]:
		f.Cause = LostMarker
	case o.outcome() != "":
		f.Cause = Ending
	case o.isTwoPhase():
		f.Cause = TwoPhase
	default:
		f.Cause = Open
	}
	return f
}

// NeedsMarker reports whether no coordinator is going to end the transaction in the partition.
func (f *Finding) NeedsMarker() bool { return f.Cause == LostMarker || f.Cause == Orphaned }

// SharesEpoch reports whether the producer can still write with the epoch of the records, as it can
// before transaction version 2. The leader then cannot tell which transaction a marker is meant for.
func (f *Finding) SharesEpoch() bool { return f.Cause == LostMarker && f.Owner.Epoch <= f.Epoch }

// IsExhausted reports whether the transaction is open at the epoch where brokers before Kafka 4.3 cannot end it.
func (f *Finding) IsExhausted() bool { return f.Cause == Open && f.Owner.Epoch == math.MaxInt16 }

// spansEpochs reports whether an earlier transaction's records precede those of the last.
func (f *Finding) spansEpochs() bool { return f.first != nil && f.first.ProducerEpoch != f.Epoch }

// MayDecideEarlier reports whether ending an open transaction may also decide the records of an
// earlier one, whose marker is missing.
func (f *Finding) MayDecideEarlier() bool { return f.followsOlderEpoch() || f.followsOlderRecords() }

// followsOlderEpoch reports whether the records begin with those of an earlier epoch's transaction.
// It is false for a two-phase transaction that was merely kept across an epoch bump.
func (f *Finding) followsOlderEpoch() bool {
	return f.spansEpochs() || f.Cause == Open && f.first != nil && f.first.ProducerEpoch < f.Owner.Epoch
}

// followsOlderRecords reports whether the records may begin with an earlier transaction's of the same
// epoch. The producer may also have set old timestamps.
func (f *Finding) followsOlderRecords() bool {
	if f.first == nil {
		return false
	}
	mayReuseEpoch := f.preTV2 || f.first.FirstSequence > 0
	return mayReuseEpoch && time.UnixMilli(f.first.MaxTimestamp).Add(clockSlack).Before(f.Owner.Began)
}

// Since returns when the transaction began. Once the coordinator no longer has it, only the
// timestamps of its records tell, which the producer may have set to anything.
func (f *Finding) Since() time.Time {
	switch {
	case f.Owner != nil && f.Cause != LostMarker && !f.spansEpochs():
		return f.Owner.Began
	case f.first != nil:
		return time.UnixMilli(f.first.MaxTimestamp)
	}
	return time.UnixMilli(f.producer.LastTimestamp)
}

// Why explains the cause.
func (f *Finding) Why() (text string) {
	switch f.Cause {
	case Open:
		text = "it is still open, and times out at " + Timestamp(f.Owner.Began.Add(f.Owner.Timeout)) + ", which aborts it; if its writer is running, wait"
		if f.IsExhausted() {
			text = "it is open at epoch 32767, where brokers before Kafka 4.3 cannot end it; upgrade them, or use another transactional ID and abort it in each partition with kafka-transactions.sh"
		}
	case TwoPhase:
		text = "it uses two-phase commit and never times out; if its writer is running, wait"
	case Ending:
		return fmt.Sprintf("it is %s, and the coordinator is still writing the marker; check the partition's leader and in-sync replicas", f.Owner.outcome().past())
	case LostMarker:
		text = "its coordinator has completed it, but the marker is missing"
		if f.SharesEpoch() {
			text += "; its producer can still write with the same epoch, so stop it before the repair"
		}
		return text
	case Orphaned:
		return "no coordinator knows its producer ID, so it never times out"
	case Unidentified:
		return fmt.Sprintf("its transactional ID was not found, so it may be healthy or hanging: %v", f.doubt)
	}
	if f.followsOlderEpoch() {
		text += fmt.Sprintf("; its outcome will also decide the records of an earlier transaction (epoch %d), whose marker is missing", f.first.ProducerEpoch)
	} else if f.followsOlderRecords() {
		text += fmt.Sprintf("; its first record is stamped %s, so an earlier transaction's marker may be missing, and an abort would discard those records too", Timestamp(time.UnixMilli(f.first.MaxTimestamp)))
	}
	return text
}

// Timestamp formats a time for an operator.
func Timestamp(t time.Time) string { return t.UTC().Format(time.RFC3339) }

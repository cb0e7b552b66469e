package claimlog

// Fate is what the log says about one record.
type Fate uint8

const (
	// Unfinished means that a claim on the record may still commit.
	Unfinished Fate = iota
	// Committed means that a committed claim lists the record.
	Committed
	// Forgotten means that the record is below the floor. No claim on it can commit, and the log no
	// longer shows whether one did.
	Forgotten
)

// FateOf returns the fate of a record, as far as the log has been read.
func (l *Log) FateOf(p Partition, offset int64) Fate {
	l.mu.Lock()
	defer l.mu.Unlock()
	verified, _ := l.view.Verified(l.group, p)
	done := l.view.done[l.group].Partitions[p]
	switch {
	case !l.view.isWhole():
		return Unfinished
	case offset < done.Floor && offset >= verified:
		return Forgotten
	case offset < done.Floor, done.Above.Has(offset):
		return Committed
	}
	return Unfinished
}

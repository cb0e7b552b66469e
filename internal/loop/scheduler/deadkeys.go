package scheduler

import "time"

// deadKeys has the keys of a partition whose last record was condemned as a poison record, by their hashes. The next record
// with such a key inherits its clock: see [evidence].
type deadKeys map[uint64]deadKey

// deadKey is when a key's last record was condemned.
type deadKey struct {
	at  time.Time
	seq uint64 // the clock's seq at that time; a record with a higher one was fetched later
}

// maxDeadKeys limits the keys that a partition remembers.
const maxDeadKeys = 1024

// prepare makes sure that another key can be added. If d is full, it forgets all keys.
func (d *deadKeys) prepare() {
	if *d == nil || len(*d) == maxDeadKeys {
		*d = make(deadKeys)
	}
}

func (d *deadKeys) add(key uint64, clock *clock) { (*d)[key] = deadKey{clock.now, clock.seq} }

func (d *deadKeys) remove(key uint64) { delete(*d, key) }

// inheritedClock returns how much of RetryFor counts as over for r, because a record with its key was just dead-lettered.
func (s *Scheduler[R]) inheritedClock(r *Record[R]) time.Duration {
	if len(r.partition.deadKeys) == 0 {
		return 0
	}
	key, hasKey := s.cfg.Key(r.Value)
	dead, isDead := r.partition.deadKeys[key]
	switch {
	case !hasKey || !isDead:
		return 0
	case s.clock.now.Sub(dead.at) > s.cfg.RetryFor:
		return 0
	case r.seq > dead.seq: // r was fetched after the other record was condemned
		return s.cfg.RetryFor / 4 * 3
	}
	return s.cfg.RetryFor
}

// noteDeadKey remembers the key of a poison record. It does nothing in a share group, where the clocks of a key's records
// run side by side.
func (s *Scheduler[R]) noteDeadKey(r *Record[R]) {
	if !s.cfg.isOrdered() {
		return
	}
	r.partition.deadKeys.prepare()
	if key, ok := s.cfg.Key(r.Value); ok {
		r.partition.deadKeys.add(key, &s.clock)
	}
}

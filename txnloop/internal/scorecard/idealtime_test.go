package scorecard_test

import (
	"math/bits"
	"sort"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// partitionSet has a bit for each partition.
type partitionSet uint

// assignment is the partitions that a member has from a given time until its next assignment.
type assignment struct {
	from       time.Duration // since the backlog has arrived; negative if before
	partitions partitionSet
}

// assignments is the history of one member, oldest first.
type assignments []assignment

// finishable returns how many jobs of some partitions the member can finish by a deadline, if it runs no others. It may
// begin a job whenever one of those partitions is assigned to it.
func (as assignments) finishable(of partitionSet, job, deadline time.Duration) (jobs int) {
	var idleAt time.Duration
	for i, a := range as {
		first, last := max(idleAt, a.from), deadline-job // when jobs may begin
		if i+1 < len(as) {
			last = min(last, as[i+1].from-1)
		}
		if a.partitions&of != 0 && first <= last {
			n := int((last-first)/job) + 1
			jobs += n
			idleAt = first + time.Duration(n)*job
		}
	}
	return jobs
}

// backlog is jobs of the same length, of which each partition has the same number.
type backlog struct {
	partitions, perPartition int
	job                      time.Duration
}

func (b backlog) allPartitions() partitionSet { return 1<<b.partitions - 1 }

// leastTime returns how long the members need for some partitions, if they neglect the others. The result is at least
// atLeast.
func (b backlog) leastTime(members []assignments, of partitionSet, atLeast time.Duration) time.Duration {
	isEnough := func(extraMillis int) bool {
		jobs := 0
		for _, m := range members {
			jobs += m.finishable(of, b.job, atLeast+time.Duration(extraMillis)*ms)
		}
		return jobs >= bits.OnesCount(uint(of))*b.perPartition
	}
	if isEnough(0) {
		return atLeast
	}
	return atLeast + time.Duration(sort.Search(int(time.Hour/ms), isEnough))*ms
}

// evenTime is the time that the members would need if each could run the jobs of any partition.
func (b backlog) evenTime(members []assignments) time.Duration {
	return b.leastTime(members, b.allPartitions(), 0)
}

// idealTime respects the assignments: each set of partitions must be finished by the members that have one of them.
func (b backlog) idealTime(members []assignments) (ideal time.Duration) {
	for set := b.allPartitions(); set > 0; set-- {
		ideal = b.leastTime(members, set, ideal)
	}
	return ideal
}

func TestIdealTime(t *testing.T) {
	const s = time.Second
	b := backlog{partitions: 2, perPartition: 6, job: s}
	for name, c := range map[string]struct {
		members     []assignments
		even, ideal time.Duration
	}{
		"one partition each":            {[]assignments{{{-s, 0b01}}, {{-s, 0b10}}}, 6 * s, 6 * s},
		"a member helps with both":      {[]assignments{{{0, 0b01}}, {{0, 0b10}}, {{0, 0b11}}}, 4 * s, 4 * s},
		"a partition has fewer members": {[]assignments{{{0, 0b01}}, {{0, 0b10}}, {{0, 0b10}}}, 4 * s, 6 * s},
		"a member joins late":           {[]assignments{{{0, 0b11}}, {{s, 0}, {4 * s, 0b11}}}, 8 * s, 8 * s},
		"a partition moves":             {[]assignments{{{0, 0b11}, {s, 0b01}}, {{4 * s, 0b10}}}, 8 * s, 9 * s},
		"a job is not divided":          {[]assignments{{{0, 0b11}}, {{s / 2, 0b11}}}, 6*s + s/2, 6*s + s/2},
	} {
		assert.Equal(t, c.even, b.evenTime(c.members), name)
		assert.Equal(t, c.ideal, b.idealTime(c.members), name)
	}
}

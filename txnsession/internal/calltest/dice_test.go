package calltest_test

import (
	"hash/fnv"
	"math/rand/v2"
	"sync"
	"time"
)

// dice makes the choices of one seed. It is safe for concurrent use.
type dice struct {
	seed uint64
	seen *coverage

	rolling sync.Mutex
	rng     *rand.Rand
}

func newDice(seed uint64, seen *coverage) *dice {
	return &dice{seed: seed, seen: seen, rng: rand.New(rand.NewPCG(seed, 0))}
}

func (d *dice) intN(n int) int {
	d.rolling.Lock()
	defer d.rolling.Unlock()
	return d.rng.IntN(n)
}

func (d *dice) oneIn(n int) bool { return d.intN(n) == 0 }

func (d *dice) upTo(limit time.Duration) time.Duration {
	return time.Duration(d.intN(int(limit/time.Microsecond))) * time.Microsecond
}

func pick[T any](d *dice, values ...T) T { return values[d.intN(len(values))] }

// hasHabit reports whether this seed's program ever does the named thing, as half of them do. A program that made
// every mistake would hardly ever commit, and one mistake would hide the effect of another.
func (d *dice) hasHabit(name string) bool {
	hash := fnv.New64a()
	hash.Write([]byte(name))
	return rand.NewPCG(d.seed, hash.Sum64()).Uint64()%2 == 0
}

// sometimes is true one time in n, if the program has the habit.
func (d *dice) sometimes(habit string, n int) bool {
	return d.seen.note(habit, d.hasHabit(habit) && d.oneIn(n))
}

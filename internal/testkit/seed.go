package testkit

import (
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/tier"
)

const (
	seedEnv  = "KTXN_SEED"
	countEnv = "KTXN_SEEDS"
	fresh    = "fresh"
)

// Seed returns the seed of a test that has one, and logs it. It is 1, unless KTXN_SEED is another number or
// "fresh", which draws one. A seed repeats a test's choices, but not the scheduling of its goroutines.
func Seed(tb testing.TB) uint64 {
	tb.Helper()
	seed := uint64(1)
	if IsRepeated() {
		seed = number(tb, seedEnv)
	} else if os.Getenv(seedEnv) == fresh || os.Getenv(countEnv) != "" {
		seed = uint64(rand.Uint32())
	}
	tb.Logf("%s=%d", seedEnv, seed)
	return seed
}

// Seeds returns the consecutive seeds of a test that has many: the tier's share of the first all. KTXN_SEEDS sets
// their count, and makes them fresh. A number in KTXN_SEED sets the first, which by default is then the only one.
func Seeds(tb testing.TB, all uint64) (first, count uint64) {
	tb.Helper()
	switch {
	case os.Getenv(countEnv) != "":
		return Seed(tb), number(tb, countEnv)
	case IsRepeated():
		return Seed(tb), 1
	}
	return 0, tier.Seeds(all)
}

// IsRepeated reports whether KTXN_SEED names a seed.
func IsRepeated() bool { return os.Getenv(seedEnv) != "" && os.Getenv(seedEnv) != fresh }

func number(tb testing.TB, env string) uint64 {
	tb.Helper()
	n, err := strconv.ParseUint(os.Getenv(env), 10, 64)
	require.NoError(tb, err, env)
	return n
}

// Rand returns a generator seeded by [Seed] that is safe for concurrent use.
func Rand(tb testing.TB) *rand.Rand {
	tb.Helper()
	return rand.New(&lockedSource{pcg: rand.NewPCG(Seed(tb), 0)})
}

type lockedSource struct {
	mu  sync.Mutex
	pcg *rand.PCG
}

func (s *lockedSource) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pcg.Uint64()
}

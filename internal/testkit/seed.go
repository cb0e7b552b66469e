package testkit

import (
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// Seed returns a random seed, or the one in KTXN_SEED, and logs it. A seed repeats a test's
// choices, but not the scheduling of its goroutines.
func Seed(tb testing.TB) uint64 {
	tb.Helper()
	seed := rand.Uint64()
	if text := os.Getenv("KTXN_SEED"); text != "" {
		var err error
		seed, err = strconv.ParseUint(text, 10, 64)
		require.NoError(tb, err, "KTXN_SEED")
	}
	tb.Logf("KTXN_SEED=%d", seed)
	return seed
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

package aging

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// none stands for the value of a key that has none. Sequence numbers start at 1.
const none int64 = 0

// write is a committed change of a key.
type write struct {
	seq      int64
	isDelete bool
}

func (w write) value() int64 {
	if w.isDelete {
		return none
	}
	return w.seq
}

// history has the committed writes of a topic, and is the model of its views. It is safe for concurrent use.
type history struct {
	mu      sync.Mutex
	issued  int64               // the last sequence number
	pending map[int64]time.Time // when each number was issued whose outcome is not known yet
	writes  map[string][]write  // of each key, in order
}

func newHistory() *history {
	return &history{pending: make(map[int64]time.Time), writes: make(map[string][]write)}
}

// issue returns the next sequence number. Call it before anything with that number is sent.
func (h *history) issue() int64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.issued++
	h.pending[h.issued] = time.Now()
	return h.issued
}

func (h *history) lastIssued() int64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.issued
}

// record adds a write that is known to be committed.
func (h *history) record(key string, w write) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.writes[key] = append(h.writes[key], w)
}

// settle says that the write with a number has been recorded, or that there will be none.
func (h *history) settle(seq int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.pending, seq)
}

// longestWait returns how long ago the oldest number without an outcome was issued.
func (h *history) longestWait() (longest time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, issuedAt := range h.pending {
		longest = max(longest, time.Since(issuedAt))
	}
	return longest
}

// awaitSettled waits until all numbers up to last are settled.
func (h *history) awaitSettled(ctx context.Context, last int64) error {
	return await(ctx, fmt.Sprintf("all writes up to %d have an outcome", last), func() bool {
		h.mu.Lock()
		defer h.mu.Unlock()
		for seq := range h.pending {
			if seq <= last {
				return false
			}
		}
		return true
	})
}

// snapshot is the last committed write of each key at some time.
type snapshot map[string]write

func (h *history) snapshot() snapshot {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := make(snapshot, len(h.writes))
	for key, writes := range h.writes {
		s[key] = writes[len(writes)-1]
	}
	return s
}

// compare returns a line for each key that is wrong in a view's contents. A key must be as in the snapshot, or as a
// later write has left it. last is the last number that was issued when the contents were read, and must be settled.
func (h *history) compare(contents map[string]int64, oldest snapshot, last int64) []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	keys := slices.Concat(slices.Collect(maps.Keys(contents)), slices.Collect(maps.Keys(oldest)))
	slices.Sort(keys)
	var wrong []string
	for _, key := range slices.Compact(keys) {
		allowed := []int64{oldest[key].value()}
		for _, w := range h.writes[key] {
			if w.seq > oldest[key].seq && w.seq <= last {
				allowed = append(allowed, w.value())
			}
		}
		if !slices.Contains(allowed, contents[key]) {
			wrong = append(wrong, fmt.Sprintf("%s has %s instead of %s", key, describe(contents[key]), describe(allowed...)))
		}
	}
	return wrong
}

// describe returns values as alternatives.
func describe(values ...int64) string {
	names := make([]string, len(values))
	for i, value := range values {
		names[i] = strconv.FormatInt(value, 10)
		if value == none {
			names[i] = "no value"
		}
	}
	return strings.Join(names, " or ")
}

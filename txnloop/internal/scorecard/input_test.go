package scorecard_test

import (
	"cmp"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

type groupKind int

const (
	consumerGroup groupKind = iota
	shareWithClaims
	shareWithKIP1289
)

// workload is a cluster, a loop and its input.
type workload struct {
	name    string
	tenants []tenant

	brokers     int           // default 1
	roundTrip   time.Duration // of each of the loop's requests, default 1 ms
	replication time.Duration // what each step of the loop's commits takes in addition

	group           groupKind
	members         int // default 1
	concurrency     int // default 1
	commitsPastGaps bool
	isBatch         bool          // the handler does not use Each
	callCost        time.Duration // what a call of a batch handler takes in addition to its records
	batchWait       time.Duration

	scale      int // divides the default sizes of the buffer, batches and fetches; default 16
	batchBytes int // of the input before scaling, default 1 MiB

	restarts bool // a second run measures the calls that a restart repeats
	keepsUp  bool // all input is steady, so fetches per transaction and latency are measured
}

func (w workload) withDefaults() workload {
	w.brokers, w.members, w.concurrency = cmp.Or(w.brokers, 1), cmp.Or(w.members, 1), cmp.Or(w.concurrency, 1)
	w.roundTrip, w.scale, w.batchBytes = cmp.Or(w.roundTrip, ms), cmp.Or(w.scale, 16), cmp.Or(w.batchBytes, 1<<20)
	return w
}

func (w workload) partitions() (n int) {
	for _, t := range w.tenants {
		n = max(n, t.first+t.partitions)
	}
	return n
}

// tenant is a part of the input, written round-robin to a range of partitions. Its times count from the
// loop's first call.
type tenant struct {
	first, partitions int
	records           int
	size              int           // of a value
	compresses        bool          // to about a fifth
	keys              keyFunc       // nil for records without keys
	call              time.Duration // the handler's time for one record
	from, every       time.Duration // when records are written; both are 0 for a backlog
	failsUntil        time.Duration // the handler returns a Retriable error until then
}

// keyFunc returns the key of a partition's nth record.
type keyFunc func(n int, random *rand.Rand) int

func unique(n int, _ *rand.Rand) int { return n }

func oneKey(int, *rand.Rand) int { return 0 }

func zipf(_ int, random *rand.Rand) int { return int(rand.NewZipf(random, 1.1, 10, 2000).Uint64()) }

func everyTenthIsHot(n int, _ *rand.Rand) int {
	if n%10 == 0 {
		return 0
	}
	return n
}

// sessions alternates between width keys until each has length records, and then takes new keys. A width of
// 1 gives streaks.
func sessions(width, length int) keyFunc {
	return func(n int, _ *rand.Rand) int { return n/(width*length)*width + n%width }
}

// input is a record. Its ID is its index in the result of inputs.
type input struct {
	tenant    *tenant
	partition int32
	key       string
	writtenAt time.Duration // 0 if it is written before the loop starts
}

// inputs returns the same records every time, in the order in which they are written.
func (w workload) inputs() (all []input) {
	random := rand.New(rand.NewPCG(1, 1))
	for _, t := range w.tenants {
		for i := range t.records {
			in := input{tenant: &t, partition: int32(t.first + i%t.partitions), writtenAt: t.from + time.Duration(i)*t.every}
			if t.keys != nil {
				in.key = strconv.Itoa(t.keys(i/t.partitions, random))
			}
			all = append(all, in)
		}
	}
	slices.SortStableFunc(all, func(a, b input) int { return cmp.Compare(a.writtenAt, b.writtenAt) })
	return all
}

// idBytes is the length of the ID that begins each value, in the input and the output.
const idBytes = 4

func idOf(r *kgo.Record) int { return int(binary.BigEndian.Uint32(r.Value)) }

func (in input) record(id int, noise *rand.ChaCha8) *kgo.Record {
	r := &kgo.Record{Topic: inputTopic, Partition: in.partition, Value: make([]byte, in.tenant.size)}
	if in.key != "" {
		r.Key = []byte(in.key)
	}
	incompressible := r.Value
	if in.tenant.compresses {
		incompressible = r.Value[:len(r.Value)/6]
	}
	_, _ = noise.Read(incompressible)
	binary.BigEndian.PutUint32(r.Value, uint32(id))
	return r
}

// bufferedBytes is what the record counts toward txnloop.MaxBufferedBytes.
func (in input) bufferedBytes() int { return len(in.key) + in.tenant.size + 300 }

// runnableAt is the earliest time at which a call for the record can succeed.
func (in input) runnableAt() time.Duration { return max(in.writtenAt, in.tenant.failsUntil) }

// chain identifies records that must be processed in order.
type chain struct {
	partition int32
	key       string
}

func (w workload) chainOf(in input) (_ chain, isOrdered bool) {
	if w.concurrency == 1 {
		return chain{partition: in.partition}, w.group == consumerGroup
	}
	return chain{in.partition, in.key}, w.group == consumerGroup && in.key != ""
}

// leastTime is a lower bound for the time of all calls. No loop can finish before its longest chain does,
// or before its call slots have done the work that becomes runnable at or after any given moment.
func (w workload) leastTime(inputs []input) (least time.Duration) {
	chainEnds := make(map[chain]time.Duration)
	for _, in := range inputs {
		c, isOrdered := w.chainOf(in)
		end := max(chainEnds[c], in.runnableAt()) + in.tenant.call
		if isOrdered {
			chainEnds[c] = end
		}
		least = max(least, end)
	}
	latestFirst := slices.SortedFunc(slices.Values(inputs), func(a, b input) int { return cmp.Compare(b.runnableAt(), a.runnableAt()) })
	var work time.Duration
	for i, in := range latestFirst {
		const defaultMaxRecords = 500
		if work += in.tenant.call; i%defaultMaxRecords == 0 {
			work += w.callCost
		}
		least = max(least, in.runnableAt()+work/time.Duration(w.members*w.concurrency))
	}
	return least
}

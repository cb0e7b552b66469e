package sharesink_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

var errPoison = errors.New("the value is too long for its column")

// bulkStore stores whole batches, and fails without naming a record.
type bulkStore struct {
	isDown   atomic.Bool
	isPoison func(n int) bool

	mu     sync.Mutex
	stored map[string]int
}

func numberOf(r *shareconsumer.Record) int {
	n, _ := strconv.Atoi(string(r.Value))
	return n
}

func (db *bulkStore) write(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
	if db.isDown.Load() {
		return errDown
	}
	if db.isPoison != nil && slices.ContainsFunc(rs, func(r *shareconsumer.Record) bool { return db.isPoison(numberOf(r)) }) {
		return errPoison
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.stored == nil {
		db.stored = make(map[string]int)
	}
	for _, r := range rs {
		db.stored[string(r.Value)]++
	}
	return nil
}

// discardedIn returns the records that a sink has logged as discarded, each as "partition:offset".
func discardedIn(log *testkit.Log) (records []string) {
	for _, e := range log.Entries("sink discards records") {
		for part := range strings.SplitSeq(e.Fields["offsets"], ",") {
			var first, last int
			_, _ = fmt.Sscanf(part, "%d-%d", &first, &last) // a single offset has no last
			for offset := first; offset <= max(first, last); offset++ {
				records = append(records, fmt.Sprint(e.Fields["partition"], ":", offset))
			}
		}
	}
	return records
}

// tolerant is a sink with RejectAndContinue, RetryFor and no dead-letter topic.
type tolerant struct {
	*kit

	cfg     sharesink.Config
	inFlush bool // the task writes in Flush instead of Put
	hooks   hooks
	log     testkit.Log
	worker  *running
}

// newTolerant returns a sink whose task writes in op, which is put or flush.
func newTolerant(k *kit, cfg sharesink.Config, op string) *tolerant {
	cfg.OnFatal, cfg.RetryFor, cfg.MaxBackoff, cfg.Consumer = sharesink.RejectAndContinue, time.Minute, 0, nil
	return &tolerant{kit: k, cfg: cfg, inFlush: op == "flush"}
}

// eachTolerant runs a test in both modes, with a task that writes in Put and one that writes in Flush.
func eachTolerant(t *testing.T, partitions int, test func(*tolerant)) {
	t.Helper()
	t.Parallel()
	for mode, config := range map[string]func(*kit) sharesink.Config{
		"at least once": (*kit).atLeastOnce, "exactly once": (*kit).exactlyOnce, "claim log": (*kit).withClaimLog,
	} {
		for _, op := range []string{"put", "flush"} {
			t.Run(mode+", "+op, func(t *testing.T) {
				runOn(t, embedded, partitions, func(k *kit) { test(newTolerant(k, config(k), op)) })
			})
		}
	}
}

func (s *tolerant) start(write putFunc) {
	s.Helper()
	s.worker = s.run(s.client(netclient.WithHooks(&s.hooks), kgo.WithLogger(&s.log)), s.cfg, s.newTask(write))
}

// startWarm is start with [kit.runWarm].
func (s *tolerant) startWarm(write putFunc) {
	s.Helper()
	s.worker = s.runWarm(s.cfg, &s.hooks, s.newTask(write), kgo.WithLogger(&s.log))
}

func (s *tolerant) newTask(write putFunc) func() sharesink.Task {
	return func() sharesink.Task {
		if s.inFlush {
			return &bufferingTask{task: new(task), flush: write}
		}
		return &task{put: write}
	}
}

// requireAfter waits, and then requires the totals of accepted and discarded records.
func (s *tolerant) requireAfter(d time.Duration, accepted, discarded int) {
	s.Helper()
	time.Sleep(d) // the bubble's clock
	a, r, _ := s.hooks.sum()
	require.Equal(s, [2]int{accepted, discarded}, [2]int{a, r}, "accepted and discarded")
}

// stop requires that the group has finished all records.
func (s *tolerant) stop() {
	s.Helper()
	require.NoError(s, s.worker.stop())
	require.Empty(s, s.hooks.of("last delivery"))
	if s.cfg.ClaimLog == "" {
		s.nothingLeft()
	}
}

func TestRetryForDiscardsNothingInAnOutage(t *testing.T) {
	eachTolerant(t, 2, func(s *tolerant) {
		db := new(bulkStore)
		db.isDown.Store(true)
		s.produce(3000)
		s.start(db.write)
		s.requireAfter(5*time.Minute, 0, 0)
		require.Less(s, len(s.hooks.all()), 200, "it backs off")
		db.isDown.Store(false)
		s.requireAfter(30*time.Second, 3000, 0)
		s.stop()
		require.Len(s, db.stored, 3000)
		require.Empty(s, discardedIn(&s.log))
	})
}

func TestRetryForDiscardsARecordThatFailsWhileOthersSucceed(t *testing.T) {
	// The longer backlog reaches beyond the broker's window of locks.
	for _, records := range []int{10, 2500} {
		t.Run(fmt.Sprint(records, " records"), func(t *testing.T) {
			eachTolerant(t, 1, func(s *tolerant) {
				db := &bulkStore{isPoison: func(n int) bool { return n == 3 }}
				s.produce(records)
				s.start(func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
					return errors.Join(s.mirror(ctx, tc, rs), db.write(ctx, tc, rs))
				})
				time.Sleep(55 * time.Second) // the bubble's clock
				require.Empty(s, s.hooks.of("give up"))
				s.requireAfter(2*time.Minute, records-1, 1)
				s.stop()
				require.Len(s, db.stored, records-1)
				require.Equal(s, []string{"0:3"}, discardedIn(&s.log))
				require.ErrorIs(s, s.hooks.of("give up")[0].Err, errPoison)
				require.ErrorContains(s, s.hooks.of("give up")[0].Err, "offset 3 of partition 0")
				if want := once("out ", 0, records); s.cfg.Mode == sharesink.ExactlyOnce {
					delete(want, "out 3")
					require.Equal(s, want, s.read(s.out))
				}
			})
		})
	}
}

func TestRetryForSearchesAfterAPanicAndOutputThatIsTooLarge(t *testing.T) {
	for name, fail := range map[string]func(context.Context, *tolerant, sharesink.TaskContext){
		"panic": func(context.Context, *tolerant, sharesink.TaskContext) { panic(errPoison) },
		"too large": func(ctx context.Context, s *tolerant, tc sharesink.TaskContext) {
			tc.Produce(ctx, &kgo.Record{Topic: s.out, Value: make([]byte, 1<<20)}, nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachTolerant(t, 1, func(s *tolerant) {
				s.produce(10)
				s.start(func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
					if slices.ContainsFunc(rs, func(r *shareconsumer.Record) bool { return numberOf(r) == 3 }) {
						fail(ctx, s, tc)
					}
					return nil
				})
				s.requireAfter(3*time.Minute, 9, 1)
				s.stop()
				require.Equal(s, []string{"0:3"}, discardedIn(&s.log))
			})
		})
	}
}

// naming returns a Put that names the records for which errOf returns an error.
func naming(errOf func(n int) error) putFunc {
	return func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
		errs := make(sharesink.RecordErrors)
		for _, r := range rs {
			if err := errOf(numberOf(r)); err != nil {
				errs[r] = err
			}
		}
		return errs
	}
}

func TestNamedRecordsAreDiscardedImmediatelyAndLogged(t *testing.T) {
	for _, retryFor := range []time.Duration{0, time.Minute} {
		t.Run(fmt.Sprint("RetryFor ", retryFor), func(t *testing.T) {
			eachTolerant(t, 2, func(s *tolerant) {
				s.cfg.RetryFor = retryFor
				s.produce(20)
				s.start(naming(func(n int) error {
					if slices.Contains([]int{4, 8, 10, 12, 16, 18, 7}, n) {
						return errPoison
					}
					return nil
				}))
				s.requireAfter(10*time.Second, 13, 7)
				s.stop()
				require.ElementsMatch(s, []string{"0:2", "0:4", "0:5", "0:6", "0:8", "0:9", "1:3"}, discardedIn(&s.log))
			})
		})
	}
}

func TestDeadLettersAreNotLoggedAsDiscarded(t *testing.T) {
	eachTolerant(t, 1, func(s *tolerant) {
		s.cfg.DeadLetterTopic = s.letters // RetryFor yields to it
		s.produce(5)
		s.start(refuseAll(errDown).put)
		s.requireAfter(10*time.Second, 0, 5)
		s.stop()
		require.Empty(s, discardedIn(&s.log))
	})
}

func TestRetryForYieldsToStopWorker(t *testing.T) {
	eachTolerant(t, 1, func(s *tolerant) {
		s.cfg.OnFatal = sharesink.StopWorker
		s.startWarm((&bulkStore{isPoison: between(3, 4)}).write)
		s.produce(10)
		for range 10 {
			time.Sleep(30 * time.Second) // the bubble's clock
			s.produce(1)
		}
		s.requireAfter(30*time.Second, 10, 0)
		require.NoError(s, s.worker.stop())
	})
}

func TestRetryForNeverDiscardsAfterARetriableError(t *testing.T) {
	eachTolerant(t, 1, func(s *tolerant) {
		var isRepaired atomic.Bool
		s.produce(5)
		s.start(naming(func(n int) error {
			if n == 3 && !isRepaired.Load() {
				return sharesink.Retriable(errDown)
			}
			return nil
		}))
		for range 60 {
			s.produce(1)
			time.Sleep(5 * time.Second) // the bubble's clock
		}
		s.requireAfter(time.Second, 64, 0)
		isRepaired.Store(true)
		s.requireAfter(20*time.Second, 65, 0)
		s.stop()
	})
}

// No record succeeds that could be kept for a probe, so the worker reads one from beyond the window of locks.
func TestProbeThatTheTaskNamesIsNotDiscarded(t *testing.T) {
	eachTolerant(t, 1, func(s *tolerant) {
		s.config("share.partition.max.record.locks", "100")
		s.cfg.RetryFor = 10 * time.Second
		s.produce(100)
		s.produce(100)
		var probes atomic.Int32
		s.start(func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			if slices.ContainsFunc(rs, func(r *shareconsumer.Record) bool { return numberOf(r) == 0 }) {
				return errPoison
			}
			if rs[0].DeliveryCount() == 0 {
				probes.Add(1)
			}
			return naming(func(int) error { return errPoison })(ctx, tc, rs)
		})
		time.Sleep(3 * time.Minute) // the bubble's clock; the task rejects the spares first
		require.NoError(s, s.worker.stop())
		require.Positive(s, probes.Load())
		require.Empty(s, s.hooks.of("give up"), "nothing has succeeded")
		_, discarded, _ := s.hooks.sum()
		reported := 0
		for _, f := range s.hooks.all() {
			if f.Fatal {
				reported += f.Records
			}
		}
		require.Equal(s, discarded, reported)
		require.Len(s, discardedIn(&s.log), discarded)
	})
}

func TestRetryForChangesNothingForAHealthyTask(t *testing.T) {
	eachTolerant(t, 2, func(s *tolerant) {
		var acks [2]int
		for i, retryFor := range []time.Duration{0, time.Minute} {
			s.cfg.RetryFor = retryFor
			db, before := new(bulkStore), s.emb.Requests(int16(kmsg.ShareAcknowledge))
			s.start(db.write)
			time.Sleep(20 * time.Second) // the bubble's clock
			for range 20 {
				s.produce(500)
			}
			s.requireAfter(10*time.Second, s.sent, 0)
			require.NoError(s, s.worker.stop())
			require.Equal(s, once("", s.sent-10_000, s.sent), db.stored)
			acks[i] = s.emb.Requests(int16(kmsg.ShareAcknowledge)) - before
		}
		require.Empty(s, s.hooks.all())
		require.InDelta(s, acks[0], acks[1], 5, "requests that only acknowledge")
	})
}

func TestRetryForDiscardsOnlyPoisonRecordsAmongOutages(t *testing.T) {
	eachTolerant(t, 3, func(s *tolerant) {
		random := testkit.Rand(s)
		db := &bulkStore{isPoison: func(n int) bool { return n%97 == 96 }}
		s.start(db.write)
		for range 4 {
			for _, isDown := range []bool{false, true} {
				db.isDown.Store(isDown)
				for range 1 + random.IntN(8) {
					s.produce(1 + random.IntN(20))
					time.Sleep(time.Duration(random.IntN(30_000)) * time.Millisecond) // the bubble's clock
				}
			}
		}
		db.isDown.Store(false)
		for end := s.sent + 10; s.sent < end || db.isPoison(s.sent-1); { // each poison record needs a good one after it
			s.produce(1)
			time.Sleep(10 * time.Second) // the bubble's clock
		}
		good, poison := s.sent-s.sent/97, s.sent/97
		s.requireAfter(3*time.Minute, good, poison)
		s.stop()
		require.Len(s, db.stored, good)
	})
}

func TestRetryForOutlastsAnOutageAndThenDiscardsAPoisonRecord(t *testing.T) {
	releasedModes(t, []backend{kafka44}, func(k *kit, cfg sharesink.Config) {
		cfg.OnFatal, cfg.RetryFor = sharesink.RejectAndContinue, time.Second
		h, db := new(hooks), &bulkStore{isPoison: func(n int) bool { return n == 3 }}
		db.isDown.Store(true)
		k.produce(50)
		w := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: db.write}))
		k.eventually(func() bool { return len(h.of("put")) > 20 }, "the outage outlasts RetryFor")
		db.isDown.Store(false)
		k.eventually(func() bool { a, r, _ := h.sum(); return a == 49 && r == 1 }, "only one is discarded")
		require.NoError(k, w.stop())
		require.Len(k, db.stored, 49)
	})
}

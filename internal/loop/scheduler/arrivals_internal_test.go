package scheduler

import (
	"runtime"
	"slices"
	"testing"
	"time"
	"weak"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// payload is a record that knows whether it is still in its fetch response.
type payload struct {
	partition  int32
	offset     int64
	isDetached bool
}

// feeder steps a scheduler through fetches that a test spells out. Each record has 1,000 bytes.
type feeder struct {
	*Scheduler[*payload]

	clock       time.Time
	isPostponed func(*payload) bool
	holdsCalls  bool
	partBytes   int64 // the size of the largest span so far
	replies     []Event
	rewoundTo   []int64
	copies      map[weak.Pointer[payload]]int // how many records share each allocation
}

func newFeeder(partitions int32, maxBytes int64) *feeder {
	f := &feeder{clock: time.Unix(1e9, 0), isPostponed: func(*payload) bool { return false }}
	f.copies = make(map[weak.Pointer[payload]]int)
	f.Scheduler = New(Config[*payload]{
		Ordering: ByPartition, Concurrency: 1, MaxRecords: 10, MaxBytes: maxBytes, CommitWhenIdle: true,
		RetryFor: time.Minute, MaxBackoff: time.Second,
		Key: func(*payload) (uint64, bool) { return 0, false },
		Detach: func(recs []*payload) (copies []*payload) {
			together := make([]payload, len(recs))
			for i, r := range recs {
				together[i] = payload{r.partition, r.offset, true}
				copies = append(copies, &together[i])
			}
			f.copies[weak.Make(copies[0])] = len(copies)
			return copies
		},
	})
	for i := range partitions {
		f.post(Assigned{Partitions: []Offset{{Partition: PartitionID{Index: i}}}})
	}
	return f
}

var postponedForADay = Result[*payload]{Undo: true, Mark: Mark{Verdict: Postponed}, RetryAfter: 24 * time.Hour}

func (f *feeder) post(e Event) {
	actions, _ := f.Step(f.clock, e)
	for _, a := range actions {
		switch a := a.(type) {
		case StartCall[*payload]:
			done := CallDone[*payload]{Call: a.Call}
			if f.isPostponed(a.Call.Records[0]) {
				done.Result = postponedForADay
			}
			f.replies = append(f.replies, done)
		case Commit[*payload], Abort:
			f.replies = append(f.replies, Done[*payload]{})
		case Rewind:
			f.rewoundTo = append(f.rewoundTo, a.To.Position.Offset)
		}
	}
}

func (f *feeder) pass(d time.Duration) {
	for end := f.clock.Add(d); f.clock.Before(end); f.clock = f.clock.Add(100 * time.Millisecond) {
		for !f.holdsCalls && len(f.replies) > 0 {
			reply := f.replies[0]
			f.replies = slices.Delete(f.replies, 0, 1)
			f.post(reply)
		}
		f.post(Tick{})
	}
}

// span is a run of offsets that one poll returns.
type span struct {
	partition, epoch int32
	from, to         int64
	logEnd           int64
	sourceBytes      int64 // stay in the source
}

func (f *feeder) feed(s span) {
	f.partBytes = max(f.partBytes, (s.to-s.from)*1000)
	e := Fetched[*payload]{PartBytes: f.partBytes, More: s.sourceBytes > 0, Turnover: s.sourceBytes <= 0, HeldBytes: s.sourceBytes}
	for from := s.from; from < s.to; from += 128 {
		b := Batch[*payload]{
			Partition: PartitionID{Index: s.partition}, End: s.logEnd,
			Next: Position{min(s.to, from+128), s.epoch}, Rewinds: f.partitions[s.partition].admission.rewinds,
		}
		for offset := from; offset < b.Next.Offset; offset++ {
			b.Records = append(b.Records, Record[*payload]{
				Value: &payload{partition: s.partition, offset: offset}, Offset: offset, LeaderEpoch: s.epoch, Size: 1000,
			})
		}
		e.Batches = append(e.Batches, b)
	}
	f.post(e)
}

// listing returns a poll without records, which has the end of each partition's log.
func (f *feeder) listing(ends ...int64) Fetched[*payload] {
	e := Fetched[*payload]{PartBytes: f.partBytes, Turnover: true}
	for i, end := range ends {
		e.Ends = append(e.Ends, Offset{Partition: f.partitions[i].id, Position: Position{Offset: end}})
	}
	return e
}

func TestDroppedArrivalsAreFetchedAgainFromATruncation(t *testing.T) {
	f := newFeeder(3, 400_000)
	f.holdsCalls = true
	f.feed(span{epoch: 1, to: 250, logEnd: 250})
	f.pass(2 * time.Second)
	f.feed(span{epoch: 2, from: 150, to: 350, logEnd: 350})

	f.isPostponed, f.holdsCalls = func(*payload) bool { return true }, false
	f.replies = []Event{CallDone[*payload]{Call: f.calls.running[0], Result: postponedForADay}}
	f.post(Fetched[*payload]{PartBytes: f.partBytes, Turnover: true, Ends: []Offset{{Partition: PartitionID{Index: 1}, Position: Position{Offset: 1e6}}}})
	f.pass(2 * time.Second)

	require.NotEmpty(t, f.rewoundTo)
	for _, offset := range f.rewoundTo {
		assert.LessOrEqual(t, offset, int64(150), "the new leader's records would be skipped")
	}
}

func TestArrivalsOfAPausedPartitionLeaveTheirResponse(t *testing.T) {
	f := newFeeder(100, 8_000_000)
	f.holdsCalls = true
	f.feed(span{to: 20, logEnd: 1e6})
	f.pass(2 * time.Second)
	p := f.partitions[1]
	for offset := int64(0); !p.quota.isReached; offset += 31 {
		f.feed(span{partition: 1, from: offset, to: offset + 31, logEnd: 1e6})
	}
	f.pass(10 * time.Second)

	require.NotEmpty(t, p.arrivals.batches)
	for _, a := range p.arrivals.batches {
		for _, r := range a.Records {
			require.True(t, r.Value.isDetached)
		}
	}
}

// The source drops what it holds of a paused partition in its next poll, which then blocks and reports nothing.
func TestBytesThatTheSourceHasDroppedTakeNoRoom(t *testing.T) {
	f := newFeeder(3, 400_000)
	f.isPostponed = func(r *payload) bool { return r.partition == 0 }
	f.feed(span{to: 250, logEnd: 1e6})
	f.pass(time.Second)
	f.feed(span{partition: 1, to: 10, logEnd: 1e6, sourceBytes: 600_000})
	f.feed(span{from: 250, to: 260, logEnd: 1e6, sourceBytes: 590_000})
	f.pass(5 * time.Second)

	assert.Equal(t, fetching, f.partitions[1].admission.mode)
}

// One record would otherwise keep the copies of all the others in memory.
func TestRecordsThatLeaveTheBufferAreCopiedInSmallGroups(t *testing.T) {
	f := newFeeder(4, 8_000_000)
	f.holdsCalls = true
	f.feed(span{to: 7000, logEnd: 1e6})
	f.pass(2 * time.Second)

	require.NotEmpty(t, f.copies)
	for _, n := range f.copies {
		assert.LessOrEqual(t, n, detachedTogether)
	}
}

// The records that stay in the buffer have arrived in one batch with the dropped ones.
func TestDroppedArrivalsFreeTheirMemory(t *testing.T) {
	f := newFeeder(4, 80_000)
	detach := f.cfg.Detach
	f.cfg.Detach = func(recs []*payload) (copies []*payload) {
		for one := range slices.Chunk(recs, 1) {
			copies = append(copies, detach(one)...)
		}
		return copies
	}
	f.holdsCalls = true
	f.feed(span{to: 20, logEnd: 1e6})
	f.pass(2 * time.Second)
	f.feed(span{from: 20, to: 148, logEnd: 1e6})
	f.isPostponed, f.holdsCalls = func(r *payload) bool { return r.offset >= 50 }, false
	f.pass(2 * time.Second)
	f.post(Fetched[*payload]{PartBytes: f.partBytes, Turnover: true, Ends: []Offset{{Partition: PartitionID{Index: 1}, Position: Position{Offset: 1e6}}}})
	f.pass(2 * time.Second)
	require.NotEmpty(t, f.rewoundTo)

	runtime.GC()
	alive := 0
	for first, n := range f.copies {
		if first.Value() != nil {
			alive += n
		}
	}
	assert.Equal(t, f.partitions[0].records, alive)
}

// There is room for one backlog besides the first, and no leader responds.
func TestBacklogsThatGetNoRecordsGiveUpTheirPlace(t *testing.T) {
	f := newFeeder(4, 300_000)
	f.holdsCalls = true
	f.feed(span{to: 100, logEnd: 1e6})
	f.pass(2 * time.Second)
	f.feed(span{from: 100, to: 200, logEnd: 1e6})
	f.post(f.listing(1e6, 1e6, 1e6, 1e6))

	for resumed := 1; resumed <= 3; resumed++ {
		assert.Equal(t, resumed, len(f.partitions)-f.admission.pausedPartitions, "the silent ones stay resumed")
		f.pass(3 * time.Second)
	}

	f.feed(span{partition: 1, to: 100, logEnd: 1e6, sourceBytes: 150_000})
	assert.Equal(t, len(f.partitions), f.admission.pausedPartitions, "once the room is used up")
}

// Partition 0 takes all the room for backlogs. Of the others, 1 has a large backlog, 2 a small one, and 3 keeps up.
func TestWhichPartitionsAreFetchedWithoutRoom(t *testing.T) {
	f := newFeeder(4, 400_000)
	f.holdsCalls = true
	f.feed(span{to: 100, logEnd: 1e6})
	f.pass(2 * time.Second)
	f.feed(span{from: 100, to: 400, logEnd: 1e6})
	e := f.listing(1e6, 1e6, 40, 10)
	fetched := func() (indexes []int32) {
		for _, p := range f.partitions {
			if p.admission.mode == fetching {
				indexes = append(indexes, p.id.Index)
			}
		}
		return indexes
	}
	f.post(e)
	assert.Equal(t, []int32{2, 3}, fetched())

	e.HeldBytes = 100_000
	f.post(e)
	assert.Equal(t, []int32{3}, fetched(), "once the room for small backlogs is gone too")
}

func TestMixedCallIsDividedByTheSpeedsOfItsPartitions(t *testing.T) {
	f := newFeeder(2, 400_000)
	quick, slow := f.partitions[0], f.partitions[1]
	quick.turns.recordTime = time.Millisecond
	slow.turns.recordTime = 99 * time.Millisecond
	quick.admission.logEnd = 1e6
	slow.admission.logEnd = 1e6
	c := &Call[*payload]{Began: f.clock, records: []*Record[*payload]{{partition: quick}, {partition: slow}}}
	f.turns.charge(c, f.clock.Add(200*time.Millisecond), f.partitions)
	assert.InEpsilon(t, 2*time.Millisecond, quick.turns.used, 0.01)
	assert.InEpsilon(t, 198*time.Millisecond, slow.turns.used, 0.01)

	before := quick.turns.recordTime
	slow.quota.isReached = true
	f.turns.charge(c, f.clock.Add(time.Minute), f.partitions)
	assert.Equal(t, before, quick.turns.recordTime, "a slow call is not blamed on a partition that it has finished")
	assert.Greater(t, slow.turns.recordTime, time.Second)
}

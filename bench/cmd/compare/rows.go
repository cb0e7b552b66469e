package main

import (
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/ktxn/ktxn/bench/internal/result"
	"github.com/ktxn/ktxn/bench/internal/worker"
)

// row is a workload and the clients that run it.
type row struct {
	name, title  string
	metric       result.Metric
	job          worker.Job
	setting      setting
	sides        []side // ktxn is the first
	partitions   int
	queue        backlog // the input of a Drain job
	rounds       int
	isHeadline   bool
	freshProcess bool // each job gets a new worker
	background   bool // a plain producer writes to another topic meanwhile
}

// side is a client in a row. The fields from ids to untuned go into the row's job.
type side struct {
	name        string
	program     program
	ids         int
	inFlight    int
	backoff     time.Duration
	raw         bool
	pastGaps    bool
	noClaims    bool
	noCommitter bool
	stateless   bool
	commits     worker.CommitMode
	commitEvery time.Duration
	untuned     bool // the job's BatchWait and FetchWait do not apply

	gogc          int // 0 for Go's default
	warmUpRecords int // that a JVM copies before its loop is measured
}

var (
	kgoClients   = side{name: "kgo", program: kgoWorker}
	librdkafka   = side{name: "librdkafka", program: librdkafkaWorker}
	java         = side{name: "Java", program: javaWorker}
	flink        = side{name: "Flink's committer", program: javaWorker}
	streams      = side{name: "Kafka Streams", program: javaWorker, warmUpRecords: 2_000_000}
	parallel     = side{name: "Parallel Consumer", program: parallelWorker, warmUpRecords: 50_000}
	noClaims     = side{name: "ktxn without claims", program: ktxnWorker, noClaims: true}
	directCommit = side{name: "ktxn, committing by itself", program: ktxnWorker, ids: 1, noCommitter: true}
	pastGaps     = side{name: "ktxn, CommitPastGaps", program: ktxnWorker, pastGaps: true}
	raw          = side{name: "raw EndTxn", program: kgoWorker, inFlight: 1}
	rawPipelined = side{name: "raw EndTxn, pipelined", program: kgoWorker, inFlight: 32}
	rawSequence  = side{name: "raw sequence", program: kgoWorker, raw: true}
	// Before TV2 it is the client that waits for markers, and kgo's backoff can be tuned.
	kgoTuned = side{name: "kgo, 1 ms backoff", program: kgoWorker, backoff: time.Millisecond}
	// 10,000 clients would need more than 20,000 open files, here and in the broker.
	kgoFewer = side{name: "kgo, only 4,000 IDs", program: kgoWorker, ids: 4000}
)

const brief = 700 * time.Millisecond

// allRows returns the rows in the order in which they run and are shown.
func allRows() []row {
	return slices.Concat(
		near.apply(
			connections().headline(), // first, because its last count is a minute later
			manyIDs(1, time.Second, kgoClients).headline(),
			manyIDs(1, time.Second, kgoClients).withBackground(),
			manyIDs(64, time.Second, kgoClients).headline(),
			backToBack(1, 3), backToBack(64, 3),
			pool(16, 2, "kgo, 2 clients each").headline(),
			groupCommit(1), groupCommit(64), groupCommit(1024), groupCommitWithRejections(),
			loop(10).headline(), loop(500).headline(), loop(500).rekeyed().headline(), loop(10_000).headline(),
			loopDefaults().headline(),
			latency().headline(),
			keys(kgoClients, parallel).headline(),
			claims(1, 20), handOff(),
			counts("count", "a count per key, "+count(countedKeys, "key"), streams, goka),
			slowCounts(),
			counts("cost", "a count per key, beside one output per input", stateless),
			tableLatency(),
			restore(), markers(),
			heap(1_000_000), heap(10_000_000),
		),
		near.apply(steadyRows()...),
		near.apply(queueRows()...),
		far.apply(
			manyIDs(1, time.Second, kgoClients).headline(),
			manyIDs(64, time.Second, kgoClients).headline(),
			pool(16, 2, "kgo, 2 clients each").headline(),
			loop(10), loop(500).headline(), loop(10_000),
			farQueueLoop(),
		),
		sixNear.apply(
			loop(500).rekeyed().headline(),
			latency().headline(),
			wide(1, 5).headline(), wide(3, 5).headline(), wide(6, 5).headline(),
		),
		sixFar.apply(wide(1, 3).headline(), wide(3, 3).headline(), wide(6, 3).headline()),
		oneNode.apply(oneNodeRows()...),
		oneNode.apply(steadyRows()...), // after the rows whose Java producers need the JVM to themselves
		// The broker is busy for a while after so many partitions are deleted, so these
		// are the last rows on their Kafka.
		oneNode.apply(spread(1, brief), spread(100, brief), spread(1000, time.Second), spread(10_000, 3*time.Second)),
		oneNodeTV0.apply(
			manyIDs(64, time.Second, kgoClients, kgoTuned),
			manyIDs(1, brief, kgoClients, kgoTuned),
			large("none", kgoClients, kgoTuned),
			commits(raw, rawPipelined),
		),
	)
}

func oneNodeRows() []row {
	return []row{
		// The busy rows come first: one ID alone takes minutes to warm up a JVM.
		manyIDs(1000, 2*time.Second, kgoClients).headline(),
		manyIDs(64, time.Second, kgoClients, librdkafka, java),
		manyIDs(16, brief, kgoClients),
		manyIDs(4, brief, kgoClients),
		manyIDs(1, brief, kgoClients, librdkafka, java).headline(),
		pool(1, 4, "kgo, 4 clients in turn"),
		large("none", kgoClients, librdkafka, java),
		large("lz4", kgoClients, librdkafka, java),
		large("gzip", kgoClients),
		large("snappy", kgoClients),
		large("zstd", kgoClients),
		largeValues(),
		loop(10).lasting(brief), loop(500).lasting(brief), loop(10_000).lasting(brief), lessGC().lasting(brief),
		keys(kgoClients), keys(kgoClients).failing(),
		tenants(),
		tableLatency(),
		claims(1, 150), claims(4, 200),
		commits(raw, rawPipelined, flink).headline(),
		commitMemory().slow(),
		idle("initialized", "just initialized", 0).slow(),
		idle("used", "after a transaction", 1).slow(),
		start(1, kgoClients), start(100, kgoClients), start(1000, kgoClients), start(10_000, kgoFewer).slow(),
	}
}

// chooseRows returns the rows that the flags -all and -rows select.
func chooseRows(all bool, pattern string) ([]row, error) {
	names, err := regexp.Compile(pattern)
	if err != nil {
		return nil, fmt.Errorf("-rows: %w", err)
	}
	headlineOnly := !all && pattern == ""
	rows := slices.DeleteFunc(allRows(), func(r row) bool { return headlineOnly && !r.isHeadline || !names.MatchString(r.name) })
	if len(rows) == 0 {
		return nil, fmt.Errorf("no row matches %q; -all -list prints their names", pattern)
	}
	return rows, nil
}

func newRow(name, title string, job worker.Job, peers ...side) row {
	job.Size, job.Codec = 100, "none"
	return row{
		name: name, title: title, metric: result.Rate, job: job, partitions: 6, rounds: 10,
		sides: append([]side{{name: "ktxn", program: ktxnWorker}}, peers...),
	}
}

func manyIDs(n int, d time.Duration, peers ...side) row {
	return newRow(fmt.Sprintf("ids/%d", n), "one-record transactions, "+count(n, "ID"),
		worker.Job{Kind: worker.Produce, IDs: n, Records: 1, Duration: d}, peers...)
}

func pool(callers, idsEach int, peer string) row {
	return newRow("pool", fmt.Sprintf("one-record transactions, pool of %d, %s", callers*idsEach, count(callers, "caller")),
		worker.Job{Kind: worker.Produce, IDs: callers, Pool: idsEach, Records: 1, Duration: time.Second},
		side{name: peer, program: kgoWorker})
}

func connections() row {
	r := manyIDs(64, 2*time.Second, kgoClients)
	r.name, r.title, r.metric = "connections", "64 IDs", result.Connections
	return r
}

func large(codec string, peers ...side) row {
	label := codec
	if codec == "none" {
		label = "uncompressed"
	}
	r := newRow("large/"+codec, "10,000 records of 100 B, "+label,
		worker.Job{Kind: worker.Produce, IDs: 1, Records: 10_000, Duration: 500 * time.Millisecond}, peers...)
	r.metric, r.job.Codec = result.RecordRate, codec
	return r
}

func largeValues() row {
	r := large("none", kgoClients)
	r.name, r.title, r.job.Size = "large/1kb", "10,000 records of 1 KB, uncompressed", 1000
	return r
}

func commits(peers ...side) row {
	return newRow("commits", "commit 2,000 prepared transactions", worker.Job{Kind: worker.Commit, IDs: 2000}, peers...)
}

func commitMemory() row {
	r := newRow("commits/memory", "peak RSS to commit 20,000", worker.Job{Kind: worker.Commit, IDs: 20_000}, raw)
	r.metric, r.freshProcess = result.Memory, true
	return r
}

func idle(name, when string, records int) row {
	r := newRow("idle/"+name, "memory of an idle ID, "+when,
		worker.Job{Kind: worker.Idle, IDs: 1000, Records: records, Duration: 500 * time.Millisecond}, kgoClients)
	r.metric, r.freshProcess = result.Memory, true
	return r
}

func start(n int, peer side) row {
	r := newRow(fmt.Sprintf("start/%d", n), "create and initialize "+count(n, "ID"), worker.Job{Kind: worker.Start, IDs: n}, peer)
	r.freshProcess = true
	return r
}

func spread(n int, d time.Duration) row {
	r := newRow(fmt.Sprintf("partitions/%d", n), "a transaction over "+count(n, "partition"),
		worker.Job{Kind: worker.Produce, IDs: 1, Records: n, Spread: true, Duration: d}, kgoClients)
	r.metric, r.partitions = result.Time, n
	return r
}

func (r row) headline() row {
	r.isHeadline = true
	return r
}

func (r row) slow() row {
	r.rounds = 3
	return r
}

func (r row) lasting(d time.Duration) row {
	r.job.Duration = d
	return r
}

func (r row) withBackground() row {
	r.name, r.title, r.background = r.name+"/background", r.title+", background traffic", true
	return r
}

func count(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return result.Thousands(n) + " " + noun
}

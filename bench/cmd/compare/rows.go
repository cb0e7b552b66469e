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
	sides        []side // ktxn is the first
	partitions   int
	rounds       int
	gogc         int
	isHeadline   bool
	freshProcess bool // each job gets a new worker
}

// side is a client in a row. The fields after program go into the row's job.
type side struct {
	name     string
	program  program
	ids      int
	inFlight int
	backoff  time.Duration
}

var (
	kgoClients   = side{name: "kgo", program: kgoWorker}
	librdkafka   = side{name: "librdkafka", program: librdkafkaWorker}
	java         = side{name: "Java", program: javaWorker}
	flink        = side{name: "Flink's committer", program: javaWorker}
	raw          = side{name: "raw EndTxn", program: kgoWorker, inFlight: 1}
	rawPipelined = side{name: "raw EndTxn, pipelined", program: kgoWorker, inFlight: 32}
	// Before TV2 it is the client that waits for markers, and kgo's backoff can be tuned.
	kgoTuned = side{name: "kgo, 1 ms backoff", program: kgoWorker, backoff: time.Millisecond}
	// 10,000 clients would need more than 20,000 open files, here and in the broker.
	kgoFewer = side{name: "kgo, only 4,000 IDs", program: kgoWorker, ids: 4000}
)

// allRows returns the rows in the order in which they run.
func allRows() []row {
	const brief = 700 * time.Millisecond
	rows := []row{
		// The busy rows come first: one ID alone takes minutes to warm up a JVM.
		manyIDs(64, time.Second, kgoClients).headline(),
		manyIDs(1000, 2*time.Second, kgoClients),
		manyIDs(1000, 2*time.Second, kgoClients).moreLanes().headline(),
		manyIDs(64, time.Second, kgoClients, librdkafka, java).moreLanes().headline(),
		manyIDs(16, brief, kgoClients),
		manyIDs(4, brief, kgoClients),
		manyIDs(1, brief, kgoClients, librdkafka, java).headline(),
		pool().headline(),
		large("none", kgoClients, librdkafka, java).headline(),
		large("lz4", kgoClients, librdkafka, java).headline(),
		large("gzip", kgoClients),
		large("snappy", kgoClients),
		large("zstd", kgoClients),
	}
	for _, codec := range []string{"none", "lz4", "gzip", "snappy", "zstd"} {
		rows = append(rows, large(codec, kgoClients).gogc400())
	}
	return append(rows,
		largeValues(),
		commits(raw, rawPipelined, flink).headline(),
		commits(raw, rawPipelined).eightLanes(),
		commitMemory().slow(),
		idle("initialized", "just initialized", 0).slow(),
		idle("used", "after a transaction", 1).slow(),
		start(1, kgoClients), start(100, kgoClients), start(1000, kgoClients), start(10_000, kgoFewer).slow(),
		// The broker is busy for a while after so many partitions are deleted, so these
		// are the last rows on their Kafka.
		spread(1, brief), spread(100, brief), spread(1000, time.Second), spread(10_000, 3*time.Second),

		manyIDs(64, time.Second, kgoClients).tv0(),
		manyIDs(64, time.Second, kgoClients, kgoTuned).moreLanes().tv0().headline(),
		manyIDs(1, brief, kgoClients, kgoTuned).tv0().headline(),
		large("none", kgoClients, kgoTuned).tv0().headline(),
		commits(raw, rawPipelined).tv0().headline(),
	)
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

func filterByTV0(rows []row, tv0 bool) []row {
	return slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return r.job.TV0 != tv0 })
}

func newRow(name, title string, job worker.Job, peers ...side) row {
	job.Size, job.Codec = 100, "none"
	return row{
		name: name, title: title, metric: result.Rate, job: job, partitions: 6, rounds: 10, gogc: 100,
		sides: append([]side{{name: "ktxn", program: ktxnWorker}}, peers...),
	}
}

func manyIDs(n int, d time.Duration, peers ...side) row {
	return newRow(fmt.Sprintf("ids/%d", n), "one-record transactions, "+count(n, "ID"),
		worker.Job{Kind: worker.Produce, IDs: n, Records: 1, Duration: d}, peers...)
}

func pool() row {
	return newRow("pool", "one-record transactions, pool of 4, one caller",
		worker.Job{Kind: worker.Produce, IDs: 1, Pool: 4, Records: 1, Duration: time.Second},
		side{name: "kgo, 4 clients in turn", program: kgoWorker})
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

func (r row) gogc400() row {
	r.name, r.title, r.gogc = r.name+"/gogc400", r.title+", GOGC=400", 400
	return r
}

// moreLanes gives ktxn the lane counts recommended for many busy sessions.
func (r row) moreLanes() row {
	r.name, r.title = r.name+"/lanes", r.title+", more lanes"
	r.job.ProduceLanes, r.job.CoordinatorLanes = 64, 16
	return r
}

// eightLanes gives ktxn as many connections as raw EndTxn has.
func (r row) eightLanes() row {
	r.name, r.title, r.job.CoordinatorLanes = r.name+"/lanes", r.title+", 8 lanes", 8
	return r
}

func (r row) tv0() row {
	r.name, r.title, r.job.TV0 = "tv0/"+r.name, "TV0: "+r.title, true
	return r
}

func count(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return result.Thousands(n) + " " + noun
}

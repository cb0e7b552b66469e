// Package worker is the common part of the programs that measure one client each.
//
// A worker reads a [Job] from standard input, runs it, and writes a [Sample] to standard
// output, each as a line of JSON, until the input ends. It keeps its connections and
// producers from one job to the next, so all its jobs must be for the same row.
package worker

import "time"

// Kind says what a job measures.
type Kind string

const (
	// Produce makes each of IDs producers commit transactions for Duration. Its unit is a
	// transaction.
	Produce Kind = "produce"
	// Transact commits one transaction as ID, which it initializes first if it is new. Its unit
	// is a transaction.
	Transact Kind = "transact"
	// Publish makes each of Callers goroutines write an order and its payment, again and again. It measures
	// for Duration after RampUp. Its unit is a successful call.
	Publish Kind = "publish"
	// Commit commits the transactions in the file Prepared. Its unit is a transaction.
	Commit Kind = "commit"
	// Start creates and initializes IDs producers. Its unit is a producer.
	Start Kind = "start"
	// Idle measures the memory of IDs producers that have been idle for Duration, after
	// one transaction if Records is not 0. Its unit is a producer.
	Idle Kind = "idle"
	// Copy copies Input to Topic in a consumer group, and measures from one commit to the first
	// that is Duration later. Its unit is a record.
	Copy Kind = "copy"
	// Follow starts to copy Input to Topic, unless an earlier job has, and returns immediately.
	// The caller measures the latency. If Keys is set, the loop also counts the records of each key,
	// and each job restarts it.
	Follow Kind = "follow"
	// Report returns the CPU time of the process and the requests of its loop, both since their start.
	Report Kind = "report"
	// Share commits Transactions transactions that copy Input to Topic, in a share group of IDs
	// members. Its unit is a record.
	Share Kind = "share"
	// Bill is like Copy, but in a share group with a claim log, and on a pool of IDs sessions.
	Bill Kind = "bill"
	// Drain is like Copy, but in the new share group Group, which has IDs members.
	Drain Kind = "drain"
	// Count is like Copy, but counts the records of each key, with Topic as the changelog.
	Count Kind = "count"
	// Fill counts all of Input, and measures nothing.
	Fill Kind = "fill"
	// Restore reads the changelog that Fill has written. Its unit is a key, or a marker if Markers is set.
	Restore Kind = "restore"
	// Hold measures the memory of a table with Keys keys, without Kafka. Its unit is a key.
	Hold Kind = "hold"
	// Stop closes the clients of a row. Only the Java worker, which serves many rows, accepts it.
	Stop Kind = "stop"
)

// CommitMode says how the calls of a Publish job use transactions.
type CommitMode int

const (
	SharedCommits CommitMode = iota // concurrent calls share a transaction
	CommitPerCall                   // each call has its own, on one of the job's IDs
	NoCommits                       // the writes are not atomic
)

// API says which part of ktxn a member of a Drain job uses.
type API int

const (
	LoopAPI     API = iota // txnloop
	SinkAPI                // sharesink, exactly once
	ConsumerAPI            // shareconsumer and a pool, like the README's worker
)

// Job is one measurement of one client.
type Job struct {
	Kind     Kind          `json:"kind"`
	Brokers  []string      `json:"brokers"`
	TV0      bool          `json:"old_rules"` // transaction.version is below 2
	Topic    string        `json:"topic"`
	Duration time.Duration `json:"duration"`
	Profile  string        `json:"profile"` // a file for the CPU profile of the timed part

	IDs     int           `json:"ids"`     // the number of transactional IDs
	Prefix  string        `json:"prefix"`  // of the transactional IDs
	Pool    int           `json:"pool"`    // if not 0, there are this many IDs for each of IDs callers
	Backoff time.Duration `json:"backoff"` // if not 0, kgo's ConcurrentTransactionsBackoff

	ID  string `json:"id"`  // the transactional ID for Transact
	Raw bool   `json:"raw"` // the kgo worker sends raw requests instead of using its producer

	Records int    `json:"records"` // in each transaction; for a loop, 0 is its default
	Spread  bool   `json:"spread"`  // record i of a transaction goes to partition i
	Payload string `json:"payload"` // a file that is cut into values
	Size    int    `json:"size"`    // of a value
	Codec   string `json:"codec"`   // as in Kafka's compression.type

	Callers     int        `json:"callers"`
	Commits     CommitMode `json:"commits"`
	Payments    string     `json:"payments"`     // a compacted topic
	RejectEvery int64      `json:"reject_every"` // if not 0, one in this many orders is invalid

	// Prepared is a file with a line for each transaction: the transactional ID, the
	// producer ID, the epoch and the text of its PreparedTxn, with spaces between them.
	Prepared string `json:"prepared"`
	InFlight int    `json:"in_flight"` // raw EndTxn requests on each connection

	Input   string        `json:"input"`   // the topic that a loop reads
	Backlog int           `json:"backlog"` // the number of records in Input
	RampUp  time.Duration `json:"ramp_up"` // the time after a job's first commit, Follow's first input or Publish's first call, that is not measured
	// Keep suspends the loop between jobs. Otherwise each job starts a new group.
	Keep bool `json:"keep"`
	// Whole lets a loop finish Input after its timed part, and spreads its CPU time and allocations over all records.
	// Otherwise they would include records that it has only fetched ahead. The Java worker ignores this.
	Whole bool `json:"whole"`
	Rekey bool `json:"rekey"` // the output gets new keys, which spread it over all partitions

	Concurrency int           `json:"concurrency"` // if not 0, this many records are processed concurrently
	Call        time.Duration `json:"call"`        // with Concurrency, how long a record takes
	Failing     float64       `json:"failing"`     // with Concurrency, the fraction of calls that fail
	Tenants     bool          `json:"tenants"`     // with Concurrency, each value says what its call does
	PastGaps    bool          `json:"past_gaps"`   // with Concurrency, use txnloop.CommitPastGaps

	Keys       int    `json:"keys"`       // that differ, in Input or in a table
	Partitions int    `json:"partitions"` // of Input and Topic
	Group      string `json:"group"`      // to which the changelog belongs
	Stateless  bool   `json:"stateless"`  // Count has no table, and writes a count of 1 for each record
	// Markers is the number of commit markers before the records of a changelog to restore. If it is not 0,
	// Input has a new record for each key, with which a loop checks the restored counts.
	Markers int `json:"markers"`

	Rate        int           `json:"rate"`         // records per second that the caller of Follow writes
	NoLinger    bool          `json:"no_linger"`    // the caller sends each record immediately, as many producers together would
	Changelog   string        `json:"changelog"`    // of the counts of Follow; if empty, the loop has no table
	CommitEvery time.Duration `json:"commit_every"` // if not 0, txnloop.CommitEvery for a Follow that counts
	BatchWait   time.Duration `json:"batch_wait"`   // if not 0, txnloop.BatchWait
	FetchWait   time.Duration `json:"fetch_wait"`   // if not 0, kgo.FetchMaxWait, with a kgo.FetchMinBytes of 256 KiB
	Shared      bool          `json:"shared"`       // the loop joins the share group Group instead of a new consumer group
	API         API           `json:"api"`          // for Drain

	Transactions int    `json:"transactions"`
	ClaimLog     string `json:"claim_log"` // if empty, a share group acknowledges after the commit

	// CommitterEvery is the period of the committer to which Bill hands its transactions. If it is 0, Bill commits them.
	CommitterEvery time.Duration `json:"committer_every"`
}

// CountsWhileFollowing reports whether the job is a Follow that a [Counter] runs.
func (j Job) CountsWhileFollowing() bool { return j.Kind == Follow && j.Keys > 0 }

// Sample is the result of a job. A metric that was not measured is 0.
type Sample struct {
	Units    int           `json:"units"`   // done in the timed part; see Kind
	Records  int           `json:"records"` // committed by the job, timed or not
	Wall     time.Duration `json:"wall"`
	CPU      time.Duration `json:"cpu"`
	Allocs   uint64        `json:"allocs,omitempty"`
	Requests int           `json:"requests,omitempty"` // that a loop's clients have sent
	// P50 and P99 are latencies: of a record for Follow, of a call for Publish, and otherwise from begin to commit.
	P50 time.Duration `json:"p50,omitempty"`
	P99 time.Duration `json:"p99,omitempty"`
	// Memory is in bytes: the peak resident size of the process for Commit, the heap for each key
	// beyond its key and value for Hold, and otherwise the live heap and stacks for each producer.
	Memory int `json:"memory,omitempty"`
	// Troubled and Calm are for a job with Tenants: with the troubled tenants, and without.
	Troubled TenantP99 `json:"troubled,omitzero"`
	Calm     TenantP99 `json:"calm,omitzero"`
}

// scaledTo returns the sample with the share of a whole job's CPU time and allocations that its units have.
func (s Sample) scaledTo(whole Sample, units int) Sample {
	share := float64(s.Units) / float64(units)
	s.CPU = time.Duration(share * float64(whole.CPU))
	s.Allocs = uint64(share * float64(whole.Allocs))
	return s
}

// TenantP99 is the latency of healthy tenants.
type TenantP99 struct {
	All             time.Duration `json:"all"`
	OtherPartitions time.Duration `json:"other_partitions"` // than those of the troubled tenants
}

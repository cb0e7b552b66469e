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
	// Commit commits the transactions in the file Prepared. Its unit is a transaction.
	Commit Kind = "commit"
	// Start creates and initializes IDs producers. Its unit is a producer.
	Start Kind = "start"
	// Idle measures the memory of IDs producers that have been idle for Duration, after
	// one transaction if Records is not 0. Its unit is a producer.
	Idle Kind = "idle"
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
	Pool    int           `json:"pool"`    // if not 0, a producer uses this many IDs in turn
	Backoff time.Duration `json:"backoff"` // if not 0, kgo's ConcurrentTransactionsBackoff

	// If not 0, ktxn's options of these names.
	ProduceLanes     int `json:"produce_lanes"`
	CoordinatorLanes int `json:"coordinator_lanes"`

	Records int    `json:"records"` // in each transaction
	Spread  bool   `json:"spread"`  // record i of a transaction goes to partition i
	Payload string `json:"payload"` // a file that is cut into values
	Size    int    `json:"size"`    // of a value
	Codec   string `json:"codec"`   // as in Kafka's compression.type

	// Prepared is a file with a line for each transaction: the transactional ID, the
	// producer ID, the epoch and the text of its PreparedTxn, with spaces between them.
	Prepared string `json:"prepared"`
	InFlight int    `json:"in_flight"` // raw EndTxn requests on each connection
}

// Sample is the result of a job. A metric that was not measured is 0.
type Sample struct {
	Units   int           `json:"units"`   // done in the timed part; see Kind
	Records int           `json:"records"` // committed by the job, timed or not
	Wall    time.Duration `json:"wall"`
	CPU     time.Duration `json:"cpu"`
	Allocs  uint64        `json:"allocs,omitempty"`
	P99     time.Duration `json:"p99,omitempty"` // of a transaction, from begin to commit
	// Memory is in bytes: the peak resident size of the process for Commit, and otherwise
	// the live heap and stacks for each producer.
	Memory int `json:"memory,omitempty"`
}

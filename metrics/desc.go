package metrics

// Kind says how the values of a metric are read. Skip metrics of a kind that you do not know.
type Kind uint8

// The kinds of metrics.
const (
	Counter   Kind = iota + 1 // Gather returns a sum that only grows
	Gauge                     // Gather returns the current value
	Histogram                 // the function given to New gets each observation
)

// Desc describes a metric.
type Desc struct {
	// Name follows OpenTelemetry's conventions, as in "ktxn.commit.duration".
	Name string
	// Help is a sentence for people.
	Help string
	// Unit is a UCUM code: "s", "By", an annotation such as "{record}", or empty.
	Unit string
	Kind Kind
	// Labels are the names of the labels.
	Labels []string
	// Buckets are the upper bounds for a histogram.
	Buckets []float64
}

// Sample is a value of one series.
type Sample struct {
	// Name is that of the metric's [Desc].
	Name string
	// Labels has a value for each of Desc.Labels, in valid UTF-8.
	Labels []string
	Value  float64
}

const (
	buildInfo = "ktxn.build.info"

	transactions     = "ktxn.transactions"
	commitDuration   = "ktxn.commit.duration"
	openTransactions = "ktxn.open_transactions"
	oldestAge        = "ktxn.oldest_transaction.age"
	fences           = "ktxn.fences"
	requestRetries   = "ktxn.request.retries"
	repairedMarkers  = "ktxn.repaired_markers"
	lostLocks        = "ktxn.lost_locks"
	droppedRecords   = "ktxn.dropped_records"

	poolSessions = "ktxn.pool.sessions"
	poolWaiters  = "ktxn.pool.waiters"
	poolFenced   = "ktxn.pool.fenced"

	publisherCalls        = "ktxn.publisher.calls"
	publisherCallDuration = "ktxn.publisher.call.duration"
	publisherWaiters      = "ktxn.publisher.waiters"
	publisherTransactions = "ktxn.publisher.transactions"
	publisherRepeated     = "ktxn.publisher.repeated_calls"
	publisherStalled      = "ktxn.publisher.stalled"

	records          = "ktxn.records"
	deadLetters      = "ktxn.dead_letters"
	discardedRecords = "ktxn.discarded_records"
	forOtherGroups   = "ktxn.passed_over_records"
	recordRetries    = "ktxn.record.retries"
	failures         = "ktxn.failures"
	outputRecords    = "ktxn.output_records"
	rebalances       = "ktxn.rebalances"
	oldestRecordAge  = "ktxn.oldest_record.age"
	lastCommit       = "ktxn.last_commit.timestamp"
	handlerDuration  = "ktxn.handler.duration"

	loopReady     = "ktxn.loop.ready"
	loopFailing   = "ktxn.loop.failing"
	loopPaused    = "ktxn.loop.paused"
	loopBlocked   = "ktxn.loop.blocked_partitions"
	loopHandler   = "ktxn.loop.handler.time"
	loopLag       = "ktxn.loop.lag"
	loopPostponed = "ktxn.loop.postponed"
	loopOffset    = "ktxn.loop.offset"

	tableRestoring = "ktxn.table.restoring"
	tableRemaining = "ktxn.table.restore.remaining"
	tableKeys      = "ktxn.table.keys"
	tableSize      = "ktxn.table.size"

	viewLoaded    = "ktxn.view.loaded"
	viewFailing   = "ktxn.view.failing"
	viewStaleness = "ktxn.view.staleness"
	viewKeys      = "ktxn.view.keys"
	viewSize      = "ktxn.view.size"

	sinkWorkers = "ktxn.sink.workers"

	relayActive    = "ktxn.relay.active"
	relayFailing   = "ktxn.relay.failing"
	relayBacklog   = "ktxn.relay.backlog_rows"
	relayOldestAge = "ktxn.relay.oldest_row.age"
	relayFailed    = "ktxn.relay.failed_rows"
	relaySent      = "ktxn.relay.sent_rows"
	relaySetAside  = "ktxn.relay.set_aside_rows"
	relayFailures  = "ktxn.relay.failures"
)

// Descs returns all metrics. Later releases may add more.
func Descs() []Desc {
	counter := func(name, unit, help string, labels ...string) Desc {
		return Desc{Name: name, Help: help, Unit: unit, Kind: Counter, Labels: labels}
	}
	gauge := func(name, unit, help string, labels ...string) Desc {
		return Desc{Name: name, Help: help, Unit: unit, Kind: Gauge, Labels: labels}
	}
	return []Desc{
		gauge(buildInfo, "", "Always 1. The label is the version of the ktxn module.", "version"),

		counter(transactions, "{transaction}", "Transactions that have ended, by outcome: committed, aborted, empty or unknown.", "outcome"),
		{
			Name: commitDuration, Unit: "s", Kind: Histogram, Help: "Duration of successful calls of Session.Commit.",
			Buckets: []float64{0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60},
		},
		gauge(openTransactions, "{transaction}", "Transactions that have sent a request and have not ended."),
		gauge(oldestAge, "s", "Time since the oldest open transaction began, or 0 if there is none."),
		counter(fences, "{session}", "Sessions whose transactional ID another owner has taken over."),
		counter(requestRetries, "{retry}", "Failed requests that were retried, by the name of the request.", "request"),
		counter(repairedMarkers, "{marker}", "Transaction markers that were written again because Kafka lost them, or may have."),
		counter(lostLocks, "{record}", "Share group records whose lock was lost before they were acknowledged."),
		counter(droppedRecords, "{record}", "Records without a promise that Produce has rejected and no Commit reports, by likely cause.", "cause"),

		gauge(poolSessions, "{session}", "Sessions of a pool, by state: idle, acquired or restoring.", "pool", "state"),
		gauge(poolWaiters, "{caller}", "Callers that wait for a session of a pool.", "pool"),
		gauge(poolFenced, "", "1 if another process has taken over the transactional IDs of a pool.", "pool"),

		counter(publisherCalls, "{call}", "Finished calls of Publish, by result: committed, rejected, not_committed or unknown.", "publisher", "result"),
		{
			Name: publisherCallDuration, Unit: "s", Kind: Histogram, Labels: []string{"publisher", "result"},
			Help:    "Duration of the calls of Publish, by result.",
			Buckets: []float64{0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60},
		},
		gauge(publisherWaiters, "{caller}", "Running calls of Publish, by what they wait for: metadata, partition, buffer, queue or transaction.", "publisher", "reason"),
		counter(publisherTransactions, "{transaction}", "Transactions that a publisher has committed. Divide its committed calls by this for the calls per transaction.", "publisher"),
		counter(publisherRepeated, "{call}", "Calls of Publish whose records were written again, because a transaction failed or stalled.", "publisher"),
		gauge(publisherStalled, "", "1 for a partition that has stopped acknowledging a publisher's records.", "publisher", "topic", "partition"),

		counter(records, "{record}", "Input records that a loop or sink has finished, including rejected ones.", "group"),
		counter(deadLetters, "{record}", "Records that a loop or sink has written to its dead-letter topic.", "group"),
		counter(discardedRecords, "{record}", "Records that a sink has rejected without a dead-letter topic.", "group"),
		counter(forOtherGroups, "{record}", "Records that a loop or sink has not processed because they were replayed for another group.", "group"),
		counter(recordRetries, "{retry}", "Failures after which a loop or sink processes records again.", "group"),
		counter(failures, "{failure}", "Failures that a loop or sink has reported, by operation.", "group", "op"),
		counter(outputRecords, "{record}", "Output records that a loop or sink has committed, without dead letters.", "group"),
		counter(rebalances, "{rebalance}", "Rebalances that the members of a loop or sink have completed, including their first join.", "group"),
		gauge(oldestRecordAge, "s", "Age of the oldest record that a loop or sink has not finished, or 0 if there is none.", "group", "topic"),
		gauge(lastCommit, "s", "Unix time of the last commit of a loop or sink.", "group"),
		{
			Name: handlerDuration, Unit: "s", Kind: Histogram, Labels: []string{"group"},
			Help:    "Duration of the calls of a loop's handler or a sink's Put, including failed ones.",
			Buckets: []float64{0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 120, 300},
		},

		gauge(loopReady, "", "1 if every member of a loop has joined its group and reaches the cluster.", "group"),
		gauge(loopFailing, "", "1 if the Status of a loop has an error.", "group"),
		gauge(loopPaused, "", "1 if a loop is paused.", "group"),
		gauge(loopBlocked, "{partition}", "Assigned partitions whose oldest uncommitted record is failing.", "group"),
		counter(loopHandler, "s", "Time spent in the handler of a loop, counted at each commit.", "group"),
		gauge(loopLag, "{offset}", "Offsets from the oldest uncommitted record to the end of a consumer group's partition.", "group", "topic", "partition"),
		gauge(loopOffset, "{offset}", "Offset of the oldest uncommitted record in a consumer group's partition.", "group", "topic", "partition"),
		gauge(loopPostponed, "", "1 for a partition whose oldest uncommitted record the handler has postponed.", "group", "topic", "partition"),

		gauge(tableRestoring, "", "1 until a loop has restored its table for a partition of the input.", "group", "topic", "partition"),
		gauge(tableRemaining, "{offset}", "Offsets of the changelog that the restore of a partition has yet to read.", "group", "topic", "partition"),
		gauge(tableKeys, "{key}", "Keys with a committed value in a partition of a table.", "group", "topic", "partition"),
		gauge(tableSize, "By", "Size of the keys and committed values in a partition of a table.", "group", "topic", "partition"),

		gauge(viewLoaded, "", "1 once a view has finished its first load.", "topic"),
		gauge(viewFailing, "", "1 if the Status of a view has an error.", "topic"),
		gauge(viewStaleness, "s", "Time since a view was last known to have all committed records, or since Run began if it has not loaded.", "topic"),
		gauge(viewKeys, "{key}", "Keys that have a value in a view.", "topic"),
		gauge(viewSize, "By", "Size of the keys and values in a view.", "topic"),

		gauge(sinkWorkers, "{worker}", "Running workers of a sink.", "group"),

		gauge(relayActive, "", "1 if a relay holds the lease of its outbox.", "relay"),
		gauge(relayFailing, "", "1 if the Status of a relay has an error other than failed rows.", "relay"),
		gauge(relayBacklog, "{row}", "Rows of an outbox that wait to be sent, at the last count.", "relay"),
		gauge(relayOldestAge, "s", "Age of the oldest waiting row at the last count, or 0 if there was none.", "relay"),
		gauge(relayFailed, "{row}", "Rows of an outbox that are set aside, at the last count.", "relay"),
		counter(relaySent, "{row}", "Rows that a relay has committed to Kafka.", "relay"),
		counter(relaySetAside, "{row}", "Rows that a relay has set aside because they cannot be sent.", "relay"),
		counter(relayFailures, "{failure}", "Failures that a relay has reported, by operation.", "relay", "op"),
	}
}

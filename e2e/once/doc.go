// Package once shows on a real Kafka that a share group with a claim log, and txnloop on any kind of
// group, process each record exactly once.
//
// Numbered records arrive evenly in a topic with fewer partitions than there are workers. Each
// worker is a process that copies records to another topic, in transactions. Until the input
// ends, one worker after another is killed, or stopped for longer than its locks last. Every
// third of these faults is aimed: the worker halts at a named point of a transaction first. Nodes
// may be killed too. In the end other clients count each number in the committed output.
//
// With [Config.Loop] the workers run txnloop. Some inputs are then bad and belong among the dead
// letters, and the handler fails too. The workers' faults come one after another, so that the run can
// measure how long the work of a killed member stands still.
//
// The workers are copies of the running program, so main or TestMain must begin with:
//
//	if once.IsWorker() {
//		os.Exit(once.Work())
//	}
package once

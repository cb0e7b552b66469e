// Package once shows on a real Kafka that a share group with a claim log processes each record
// exactly once.
//
// Numbered records arrive evenly in a topic with fewer partitions than there are workers. Each
// worker is a process that copies records to another topic, in transactions. Until the input
// ends, one worker after another is killed, or stopped for longer than its locks last. Every
// third of these faults is aimed: the worker halts at a named point of a transaction first. Nodes
// may be killed too. In the end other clients count each number in the committed output.
//
// The workers are copies of the running program, so main or TestMain must begin with:
//
//	if once.IsWorker() {
//		os.Exit(once.Work())
//	}
package once

// Package examples holds programs that show the module at work. Each runs on a
// cluster inside its process or, with -brokers, on an existing Kafka. Each
// proves its result and ends with an error if it is wrong.
//
// The files that show how it is done import nothing internal, so that you can copy
// them; main.go names them. The other files run them, let them fail and prove the
// result.
//
//   - readprocesswrite: txnloop on a share group or a consumer group, exactly once, with a failure and a killed worker
//   - committer: one process prepares transactions and is killed, another one commits them
//   - twophase: Kafka and a journal commit both or neither, whenever the process dies
//   - streamstask: a task with a state store, which asks the session whether a transaction is open
//   - sourcetask: a source whose offsets are written in the transaction of its data
//   - sharesink: a topic copied through a share group, exactly once though a worker is killed
package examples

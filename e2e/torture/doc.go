// Package torture runs sessions on a Kafka of three nodes, while one node after another is
// frozen, cut off, or killed and started again, and the network cuts, delays and repeats requests.
// Then it compares what the sessions have reported with what other clients read:
//
//   - all records of a committed transaction are visible, each once and in order in its
//     partition;
//   - no record of an aborted transaction is visible;
//   - a transaction whose outcome stayed unknown has either all records visible or none;
//   - a group's offset is that of its last committed transaction with an offset;
//   - no session has reported another owner of its transactional ID, since none has one
//     while it is used, unless a coordinator's log shows that it has skipped an epoch.
//
// Most frozen nodes coordinate sessions, and wake soon after others have replaced them.
// They then respond to the requests still in their sockets from stale state. A node that is cut
// off keeps its roles, and receives the held requests afterward, even those that timed out.
//
// When a call leaves the outcome unknown, the worker does what an application would: it
// retries the call, calls Outcome or Initialize, or creates a new session. Another client
// commits the prepared transactions, with a Committer or a resumed session.
//
// A violation is reported with the transactional ID, the results of the calls, the evidence
// for the outcome, and what was done to the nodes and when.
//
// [Publish] runs a publisher through the same faults, and [PublishInOutage] runs one while a single
// partition accepts no records. Both compare each call's result with what kgo reads.
package torture

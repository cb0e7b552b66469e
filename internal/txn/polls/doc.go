// Package polls remembers what an application has polled from its own kgo consumer. It has no I/O, and no access to a
// session.
//
// txnsession.PolledBy records each poll in the [History] of its consumer. SendOffsets uses that history to find two
// faults that a broker does not notice:
//
//	runs.go     The consumer has read records that another member owns or has processed. SendOffsets fails.
//	skipped.go  The program has continued after an abort without a rewind. SendOffsets logs a warning.
//
// A loop tracks its partitions and rewinds them itself. It never calls PolledBy, so its consumer has no history.
package polls

// Package publishtest has the randomized test of package publisher. It uses only the publisher's public API, on
// txntest inside testing/synctest.
//
// Each seed draws a cluster, options, callers and faults. The callers publish in waves, and some of their calls are
// canceled or have a bad record. Outages begin in the middle of a wave. In one wave the publisher may be closed,
// killed or taken over, and a successor continues.
//
// A read_committed consumer must then see each call whole or not at all, as Publish has reported: once, at the
// reported offsets, and in its goroutine's order. Without faults no good call may fail, and after the faults every
// call must succeed again. ErrRejected must match exactly the calls that have failed for a bad record of their own, a
// canceled call must say what it was waiting for, and the metrics must add up to the calls' results.
//
// An offline partition loses markers, as in Kafka 4.4. The checks make no exception for that. Instead, the seeds
// avoid the cases that no client can repair, which docs/reference/kafka-bugs.md lists: see drawPlan and takeOffline.
//
// KTXN_SEEDS runs that many fresh seeds. KTXN_SEED repeats one seed's choices, but not the scheduling of its
// goroutines, and logs every call:
//
//	KTXN_SEEDS=2000 go test ./publisher/internal/publishtest -timeout 1h
//	KTXN_SEED=42 go test ./publisher/internal/publishtest -count=20
package publishtest

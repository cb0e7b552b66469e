// Package randomtest tests txnloop from outside, with random scenarios. The scheduler's simulation
// models the adapters and so cannot see their faults. This test runs real loops through the public API,
// on txntest inside testing/synctest.
//
// A seed draws a scenario: a kind of group, a transaction version, a value for every option, and what
// the handler does with each record. It then runs in three phases:
//
//  1. Records arrive while processes start, stop, die and lose their network, and the cluster drops
//     responses and moves leaders.
//  2. The faults end, and the remaining processes must finish all records.
//  3. The processes stop, and what a plain consumer reads is compared with what the handler did.
//
// Most scenarios with a consumer group and one topic also have a state.Table. The handler changes its
// record's value before any trouble, and each result carries the value that was read. The third phase
// compares those values and the changelog with a sequential model, and a last process then restores every
// partition. Half of these scenarios watch a state.View of the changelog, which must show only committed
// values, and must equal the model after a final Sync.
//
// By default the test runs the same 200 seeds. A seed repeats the choices, but not the scheduling of
// goroutines, so a failure may need several runs:
//
//	KTXN_SEEDS=5000 go test ./txnloop/internal/randomtest -timeout 1h   # that many new seeds
//	KTXN_SEED=17 go test ./txnloop/internal/randomtest -count 20        # one, with its full log
//
// That is TestRandomScenarios. Its faults excuse any delay and any repeated call, so four more tests run
// on a healthy cluster, with proportionally fewer seeds. TestTenants puts slow, failing, hot and backlogged
// tenants beside a healthy one, and checks its delay, the repeated calls and the output that is held.
// TestDeliveries restarts a member of a share group, and checks that no good record becomes a dead letter.
// TestDrops restarts members during outages until the group drops records, and mixes in plain acknowledgements and an
// operator's skips. TestOrderThroughOutages checks that no call overtakes an earlier record of its key.
package randomtest

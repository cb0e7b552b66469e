// Package calltest checks that no sequence of calls loses a record in silence, and that no guard against a mistake
// harms a correct program. It uses only the public API, on txntest inside testing/synctest.
//
// It has two modes: the tests named TestRandom make mistakes and meet faults, and those named
// TestCorrect do neither. Each test runs every seed. The checks are in the files that begin with "check".
//
// # Sessions and pools
//
// TestRandomCalls draws a cluster, the producers' options, and which mistakes its program makes. It has three phases:
//
//  1. Several goroutines make random calls, legal or not, of one shared session, its producers and a pool. In some
//     seeds the network fails meanwhile. Each call and its result go into a history.
//  2. The calls and faults end. The session must commit again, and so must each session of the pool.
//  3. Everything is closed, and the history is compared with the log, the metrics and what another client reads.
//
// Concurrent calls have no known order, so model_test.go works out which transactions a call may have met, and a
// check fails only if no order explains the result.
//
// A caller of Pool.Prepare commits the result with a Committer, or forgets it. The model treats the call as it treats Do:
// after an error, no record may appear, not even one that a late goroutine produces during the next request. Pool.Err
// must be nil until Close, whatever the faults.
//
// To add a kind of call, write a method of caller that makes it through caller.record, and list the method in a table
// of caller_test.go. If the call ends or fails a transaction, also list its op in history_test.go.
//
// # Hand-offs
//
// In TestRandomHandOffs, writers with one transactional ID follow one another. Each has a session or a pool, and may
// die between two calls or in any request. A writer saves a transaction, empty or not, as a PreparedTxn, its text, its
// PreparedState or the session's three accessors, which it may also read without Prepare. Other processes recover the
// transaction in time, late or repeatedly, with a resumed session, a Committer, Complete or a Leftover. They too may
// die, lose a response, or have to wait.
//
// Every verdict that a process gets is compared with what a consumer finally reads. A prepared transaction must be
// committed wholly or not at all, only if somebody decided so, and always if it was recovered in time. A nil error
// that hides a loss must come with a warning. After an error of Pool.Prepare, no transaction may stay open.
//
// # Redos
//
// In TestRandomRedos, writers save the texts of their batches in a store with compare-and-swap, and keep no input. Other
// producers write between the records of a batch. Two committers race for the oldest text. If its transaction is
// aborted, they call producer.Redo in a pool or a plain session, and replace the text if it is unchanged. The loser aborts or
// abandons its copy. All processes run concurrently, and may lose responses, stall, or die between two steps or in any
// request. Transactions and their copies time out, or are aborted by a takeover. A last committer meets no fault.
//
// A consumer must see each saved batch exactly once, with the partition, order, key, value, headers and timestamp of its
// records, and no unsaved batch. Some committers call Redo for a transaction that is open or committed. That must fail with
// ErrNotAborted, and a caller who ignores the error must be unable to commit.
//
// # Share consumers
//
// In TestRandomShares, the members of a share group write a bill for each order, with a claim log or KIP-1289, and
// with or without AutoRenew. They mark records or acknowledge them in transactions. Some omit that, abort, release
// what they have accepted, work slowly or close early. A careful member then finishes what is left.
//
// Each order must be finished once, and a member must be warned of each record whose fate it did not ask for, unless
// a correct program makes the same calls. A member that makes no mistake must get no such warning. A transaction must
// not commit if its member has released one of its records.
//
// # Dropped and skipped records
//
// In TestRandomDrops, the delivery limit is 2, 3 or 5. Members are stopped and killed while they hold orders, until the
// group drops some. In between, other members finish orders as in TestRandomShares, and an operator moves the group's
// offsets forward and calls MarkSkipped or MarkDropped.
//
// Each order must be finished once, unless the operator has skipped it. No Poll may return a skipped order, or take a
// marked one for dropped. A member that starts before the operator's call must fail, and ask for it.
//
// # Prepared claims
//
// In most seeds with a claim log, the members of TestRandomShares and TestCorrectShares also prepare transactions, in a
// session of their own or of a pool. share_plan_test.go draws what follows:
//
//   - The writer ends the transaction itself, waits for a committer and calls Complete, closes or releases the session
//     and polls on, or dies.
//   - The committer is quick, takes up to four lock durations, or forgets the transaction until it has timed out.
//   - Either of them commits or aborts, with one of the calls in share_ending_test.go.
//
// That call must succeed, and its verdict must match the bills that a consumer reads. No Poll may return an order while
// its claim is prepared. With AutoRenew, no broker may deliver the order again while the writer's consumer lives, which
// the test reads from the ShareFetch responses. With KIP-1289, Prepare must be rejected and leave the transaction open.
//
// In TestRandomShares, some members stall before Prepare until a standby member has billed their orders. Only Prepare's
// validation of the claim then prevents a second bill. In TestCorrectShares, a committer is slow or forgets only if the
// members have AutoRenew, and a writer flushes its marks before it dies.
//
// # Rewinds
//
// The members of every share test rewind batches: before their work, in and after a transaction, twice, and long after
// they have handled them. checkrewinds_test.go requires that:
//
//   - No broker delivers a rewound order again before its member has polled it, according to the ShareFetch responses.
//     The exceptions are a lock that may be lost or expired, a paused topic, a release and a closed consumer.
//   - No Poll comes back empty while a rewound order waits.
//   - Poll never repeats an order that is finished, or that the member has polled again and still holds.
//
// # Workers
//
// In TestRandomWorkers and TestCorrectWorkers, members run the loop of a share worker: they poll, call Pool.Do or
// Pool.Prepare, and rewind after any error. A seed has four phases:
//
//  1. The workers' functions fail, panic and cancel their contexts. In TestRandomWorkers, transactions also time out,
//     lose requests and end with unknown outcomes, and the brokers become unreachable.
//  2. The failures end, and the workers finish the orders. Each order must have exactly one bill.
//  3. One worker may be idle until its transactional IDs expire. It must then bill a new order at the first attempt.
//     Up to here, Pool.Err and Consumer.Err must be nil.
//  4. That worker is closed, perhaps after a successor has taken over its pool. In TestRandomWorkers, its claim log may
//     be deleted instead, or its netclient closed. Err must report the cause, and transactions must fail.
//
// # Correct programs
//
// The files that begin with "correct" draw programs that follow the documentation, on a healthy cluster. They need no
// model: every call must succeed, every record must be committed once unless the program withdraws it, and nothing may
// be logged above INFO. All of them derive contexts, reuse those of other transactions, and retry aborted records.
//
//   - In TestCorrectCalls, requests use sessions, Do, Pool.Prepare and Acquire. They fail, retry, nest and start
//     follow-ups. A group consumer may share their pool, and a deploy may fence a process in the middle of a transaction.
//   - In TestCorrectHandOffs, a writer saves checkpoints, half of them idle, in every form. It exits or crashes between
//     its calls, and other processes commit the checkpoints, also concurrently and repeatedly.
//   - In TestCorrectShares, members bill orders in their poll loop or in workers, with marks,
//     AcknowledgeTransactionally or AddShareAcks. They defer releases and rewinds, run long jobs, hand off, and stop
//     at SIGTERM.
//
// There are three exceptions, in which the library lacks the information to do better:
//
//   - A recovery from only a producer ID and epoch may end with ErrOutcomeLost once the ID has been used again.
//   - A member that polls during a job of minutes may get one warning.
//   - SIGTERM interrupts no member before its first acknowledgement, because Close would warn.
//
// # Running it
//
// A run of 40 seeds or more fails if a test no longer draws a call that it passes to coverage.require. One of 150 or more
// also fails if no seed reaches a situation that the test notes.
//
// A seed repeats the choices, but not the scheduling of goroutines, so a failure may need several runs:
//
//	KTXN_SEEDS=5000 go test ./txnsession/internal/calltest -timeout 2h   # that many new seeds
//	go test ./txnsession/internal/calltest -run Correct                  # one mode
//	KTXN_SEED=17 go test ./txnsession/internal/calltest -count 20        # one, with its history if it fails
package calltest

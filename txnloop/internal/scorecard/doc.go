// Package scorecard measures txnloop on a fixed table of workloads, and fails if a result gets worse. A
// scheduling rule that helps one kind of input can slow down another without breaking any guarantee, so
// no test of correctness would notice.
//
// Each workload runs a real loop through the public API, on txntest inside testing/synctest. Only the handler
// and the network take simulated time, so the results do not depend on the machine's speed, and do not
// show what the loop costs in CPU. Each run also checks that every input is committed exactly once,
// and in order where the loop promises that.
//
//	go test ./txnloop/internal/scorecard -v                                      # stored and current values
//	go test ./txnloop/internal/scorecard -v -run Scorecard/sessions -samples 10  # some, with their ranges
//	go test ./txnloop/internal/scorecard -update -samples 5                      # store the worst of five runs
//
// # Metrics
//
// The file testdata/figures.txt has one line per workload. In a name, p is the number of partitions and c
// the Concurrency. Higher is better for speed, and lower for the others:
//
//   - speed is a lower bound for the time of all calls, divided by the time from the first call to the last
//     commit. The bound respects the call slots, the order of keys, and when records arrive or stop failing.
//   - fetched is the bytes of the loop's fetch responses, divided by those of the requests that wrote the
//     input. It includes empty responses and reads of a claim log.
//   - delay is the longest time from write to commit, in seconds, of the records that are written while the
//     loop runs. Those are the steady input and the healthy tenant.
//   - repeated is how many records the handler processes again if the loop is stopped cleanly and restarted
//     after it has handled half of them. It comes from a second run.
//   - buffer is the peak of the input that is polled but not committed, as a fraction of MaxBufferedBytes
//     for all members together. It exceeds 1 where records of the last fetch responses wait outside the
//     buffer. It leaves out output, and a record that is fetched again counts only from its last poll.
//   - requests is the number of requests that the loop's clients complete until the last commit.
//   - heap is by how much the live heap has grown when a quarter of the records are handled, in the unit of
//     buffer. It includes the loop's clients, and what the cluster has stored meanwhile.
//   - standstill is the longest time, in seconds, for which a partition had a record that could run, and
//     did not advance.
//
// The workloads whose input is all steady have three more:
//
//   - fetches is the number of Fetch requests per transaction. Requests take most of the CPU time of a loop that keeps up.
//   - p50 and p99 are the time from write to commit, in milliseconds.
//
// # Bad records
//
// TestBadRecords has workloads of its own, in testdata/badrecords.txt. For 30 s, 100 records a second arrive in one
// partition. One is bad, or 1%, or a run of 200 with the same key, and each fails with a plain error. In half of the
// workloads, the database is also down for three minutes, from when the broker's window has filled. They run on loops of both
// kinds of group, and on two sinks with a RetryFor of a minute whose Put cannot be repeated: sink-unique fails on a
// primary key, and sink-append stores a duplicate. All other settings are the defaults.
//
//   - seconds is the time until all good records are written.
//   - bad-dropped is how many bad records were dead-lettered or discarded.
//   - good-dropped is the same for good records, and must be 0.
//   - twice is how many records a sink has stored more than once.
//
// # Sharing a backlog
//
// TestMembersShareABacklog has workloads of its own too, in testdata/sharing.txt. They show whether the members of a share
// group divide a backlog, or whether a few lock it while the others are idle. Each member is a loop with Each, or the README's
// worker, at the default settings and sizes. There are three brokers, and a round trip takes 2 ms.
//
// A name has the time of one job, the number of partitions (p) and the number of members (m). The backlog has 15 s of work for
// each member, or six jobs of 10 s. It arrives when all members have joined, unless the name ends in "late". Then one member
// begins alone, and the others start 1.5 s later, or 15 s with jobs of 10 s.
//
//   - ratio is the time from the backlog's arrival to the last commit, divided by the ideal time. Above 1.5 the test fails,
//     whatever is stored.
//   - unassigned divides the same time by what the members would need if each could take jobs from any partition. It is not
//     compared.
//   - requests is the number of requests that the members complete in that time.
//
// The ideal time counts each member from its first assignment, and lets it begin jobs only in the partitions that it has at
// that moment. txntest assigns them by the rules of Kafka's SimpleAssignor. With 32 members and 12 partitions, each partition
// gets three members, so four members get two partitions. If two of those four get the same two partitions, four members have
// a sixth of the backlog, and no client could finish it in less than 1.33 times the even time. The test therefore reads the
// assignments from the heartbeat responses.
//
// The ideal time also assumes that members know their future assignments, which real ones cannot. When others join, a member
// learns only at its next heartbeat, up to 5 s later, which partitions it keeps. It has meanwhile worked on the others too, and
// finishes its own late. Assignments depend on the random member IDs, so with 12 partitions the results of 32 members
// and of late ones vary between runs. Their ratio is compared only with 1.5.
//
// # Scale
//
// To save CPU, the workloads of figures.txt divide the default sizes by 16: the buffer of 64 MiB, the batches and partition
// fetches of 1 MiB, and the responses of 50 MiB. The last two are upper limits, which the loop lowers to fit
// its buffer. A backlog of a few megabytes then overflows the buffer.
// Sizes that are constants in the loop do not shrink, so one workload divides by only 4.
//
// # Tolerances
//
// The input is the same in every run, but the scheduling of goroutines and the order of partitions in a
// fetch response are not. That mostly changes how much is fetched again, and which member of a share
// group gets which records. Each metric therefore has a tolerance, and noisy workloads have a multiple of
// it: see scores_test.go. After you add a workload or change flow control, check with -samples that each
// range is well within its tolerance.
//
// The stored values hold only for Go's usual scheduling. Under .ci/jitter, a partition's pause loses the race
// with kgo's next fetch more often, and a workload can fetch up to a third more. The workloads then still check
// their output, but their values are not compared.
package scorecard

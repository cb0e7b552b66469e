// Package sources holds what the two sources of a member share, the consumer group in txnloop/internal/group
// and the share group in internal/loop/sharesource: checks of topics and of their open transactions,
// transactional IDs, and their takeover.
//
// # Transactional IDs
//
// A loop derives its IDs from an assigned partition, or from its member ID in a share group. The IDs
// need not prevent duplicates, because the group's generation or the claim log does. That is why a
// loop, unlike a sink, may replace a fenced session.
//
// The IDs matter when a member is killed with a transaction open. Its input and the readers of its
// output would wait until that transaction times out, so another member has to find and abort it. A
// partition's new owner derives the IDs from the partition. The members of a share group compare the
// open transactions with the group's member list. The format of the IDs must not change: users' ACLs
// match it, and the transactions that are open during an upgrade could no longer be found.
//
// These alternatives were rejected:
//
//   - Configured IDs would require stable process names, and leave transactions open after scaling
//     down.
//   - Nobody could find a dead member's random IDs, so a consumer group would stall until the
//     transaction timeout.
//   - A transaction per partition would multiply the commits.
package sources

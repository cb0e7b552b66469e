// Package locksize decides how many records a member of a share group locks: as many as it can finish soon. The plain
// consumer, loops and sinks all use it. It does no I/O and has no clock.
//
// Too few records waste round trips: a transaction takes as long for one record as for a thousand. Too many have three costs:
//
//   - No other member can take them. One worker would run a backlog of slow jobs while the others are idle.
//   - Each restart increments their delivery count, although no handler has reached them.
//   - They take memory.
//
// [Pace] turns the time of the member's work into a number of records. It starts with one, since the first job may take a
// minute. [Window] lowers that number while members compete for a partition, and [Sizes] while records are large.
// [Limit.PerBroker] combines the three for one fetch.
//
// A shorter [Soon] would make Window unnecessary, but a lone member would pay for it with four times the transactions.
// Always locking whole producer batches was rejected too: four slow members then ran at the rate of one.
package locksize

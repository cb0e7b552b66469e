// Package committer writes the output of a loop or sink in Kafka transactions.
//
// [Transactions] owns a member's sessions: it alternates between their IDs, and replaces one that has failed.
// [Committer] adds the source's offsets or acknowledgements, which makes it a member.Committer.
package committer

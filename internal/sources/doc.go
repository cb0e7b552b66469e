// Package sources holds what the two sources of a member share, the consumer group in txnloop/internal/group
// and the share group in shareconsumer: checks of ACLs and topics, transactional IDs, and their takeover.
package sources

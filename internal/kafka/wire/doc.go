// Package wire implements the requests that kmsg lacks, and a wrapper that
// tracks whether a request has been written.
//
// # Message layouts
//
// Each request is defined in its own file. drafts.go holds the keys, versions
// and features that Kafka has not yet assigned.
//
//	InitProducerId v6       KIP-939. Kafka 4.4.0 has it behind
//	                        unstable.api.versions.enable.
//	InitProducerId v7       KIP-1309, a draft: the layout is ours until Kafka
//	                        finalizes it.
//	TxnHeartbeat v0         KIP-1309, a draft: the same.
//	TxnShareAcknowledge v0  KIP-1289, a draft: the same.
//	AddShareAcksToTxn v0    KIP-1310, a draft: the same.
//
// All of them use flexible encoding (KIP-482). Because drafts may still change,
// an advertised version or key is not enough: the sender needs a [Proof] that
// the broker uses this layout, which transport checks before each request.
// Decoding is strict: trailing bytes indicate a different layout and are an
// error.
//
// A draft's version never follows kmsg's, where the same number may come to mean another layout.
//
// # Version downgrades
//
// A kgo client downgrades a request to the version that the broker and the
// user's caps allow. If that changes its meaning, the broker must not apply it:
// InitProducerId v5 aborts the transaction that v6 was meant to keep. A
// request's encoder cannot return an error, so there are two safeguards:
//
//   - [Send] cancels the request's context as soon as kgo sets the version,
//     which happens before the write. Nothing is sent.
//   - Without Send, AppendTo appends nothing. Every mutating kmsg request has
//     at least one field, so the broker fails to parse the empty body and
//     closes the connection. All other requests in flight on it lose their
//     responses, which is why Send exists.
//
// Checking the broker's versions beforehand is not enough, because the next connection may reach a
// broker that was rolled back. kgo.MinVersions would apply to every request of the client.
//
// # Write tracking
//
// The only proof that a request was never sent is that its AppendTo never
// ran. [Track] wraps a request to record whether it did.
package wire

// Package netclient provides the connections for sessions, producers and share
// consumers ([github.com/ktxn/ktxn/shareconsumer]). One Client serves a cluster
// and a set of credentials, for any number of sessions.
//
// # Overview
//
// A Client owns several kgo clients, its lanes. Requests that end transactions,
// and heartbeats, have their own lanes, and so has Produce. In a single kgo
// client, an EndTxn would wait behind the dial and the throttling of a Produce,
// and on a single connection behind every answer that the broker owes. Look-ups
// have a lane too: [Client.KgoClient] returns it, for kadm and the like.
//
// Connections are made when they are first needed.
//
// # Options
//
// [New] takes kgo's client-level options: seeds, TLS, SASL, logger, hooks,
// timeouts, version caps. It refuses options for producing and consuming, with
// an error that says where they belong. The lanes override some options: client
// metrics are off, acks are those of all replicas, the version caps let the
// requests of [DraftAPI] pass, and RequestRetries and RetryTimeout end no call
// (see Retries). If the caps are below what the new rules of KIP-890 need
// (Produce v12, EndTxn v5, TxnOffsetCommit v5), sessions keep to the old rules.
//
// # Retries
//
// Requests are repeated until an answer decides or the caller's context ends;
// attempts are not counted. Only records have limits of their own, see package
// producer. docs/reference/retries.md lists what each answer means. [HookRetry] is called
// for every retry, and the logger gets a line at WARN for what takes more than
// 5 s. An attempt whose answer was lost may have been applied; the session that
// made it reports that.
//
// # Topics
//
// A topic must exist before you write to it. With kgo.AllowAutoTopicCreation, a
// look-up asks the brokers to create missing topics, which those with
// auto.create.topics.enable do.
//
// # Contexts
//
// A context limits the wait. It never takes back what was sent.
//
// # Concurrency
//
// A Client is safe for concurrent use. Close it after everything that uses it:
// whatever still does fails as after a lost connection.
package netclient

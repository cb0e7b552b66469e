// Package netclient holds the broker connections that ktxn's other packages
// use. Create one [Client] for each cluster and set of credentials, and share
// it among all your loops, relays, sessions and share consumers:
//
//	nc, err := netclient.New(
//		kgo.SeedBrokers(brokers...),
//		kgo.ClientID("payments"),
//	)
//	defer nc.Close()
//
// A Client does not produce or consume. Pass it to
// [github.com/ktxn/ktxn/txnloop] to process records, to
// [github.com/ktxn/ktxn/outbox] to publish from a database, or to
// [github.com/ktxn/ktxn/txnsession] to run transactions yourself. If you
// already have a kgo client, [FromClient] copies its settings. The
// [security guide] covers TLS, SASL and ACLs.
//
// # Connections
//
// A Client owns several kgo clients, called lanes, so that records do not delay
// commits. EndTxn requests and heartbeats use different lanes from Produce
// requests. In a single kgo client, an EndTxn would wait while a Produce dials
// or is throttled, and on a single connection it would queue behind every
// outstanding response. Lookups also have their own lane, which
// [Client.KgoClient] returns for use with packages such as kadm.
//
// Connections are opened when all others are busy, and closed when they are idle:
// see [CoordinatorLanes].
//
// # Options
//
// [New] takes kgo's client-level options: seeds, TLS, SASL, logger, hooks,
// timeouts and version caps. It rejects producer and consumer options with an
// error that says where they belong. The Client overrides some options:
//
//   - Client metrics are disabled, and acks is all.
//   - The version caps always allow the requests of [DraftAPI].
//   - RequestRetries and RetryTimeout do not limit calls: see Retries below.
//
// Without kgo.WithLogger, ktxn's warnings and errors go to slog.Default.
//
// If your version caps are too low for transaction version 2 (KIP-890: Produce
// v12, EndTxn v5, TxnOffsetCommit v5), sessions use the protocol of transaction
// version 0 or 1.
//
// # Hooks
//
// Give hooks such as franz-go's kprom and kotel once, to [New]. They get the
// events of all lanes, producers, share consumers and loops that use the
// Client. Although there are several lanes, a hook sees only one kgo client
// being created and closed: the result of [Client.KgoClient]. That client
// buffers no records, so kprom's gauges of buffered records and bytes stay 0.
//
// # Retries
//
// Requests are retried until they get a definitive response or the caller's
// context is done. There is no attempt limit, except for records; see package
// producer. The [retry table] explains how error codes are handled.
//
// [HookRetry] is called for every retry, and a warning is logged when retries
// last more than 5 s. An attempt whose response was lost may have been applied;
// the session that sent it reports this. kgo's warning about a broker that
// cannot be dialed is logged once per address in 10 s, and otherwise at DEBUG.
//
// # Topics
//
// A topic must exist before you write to it. With kgo.AllowAutoTopicCreation,
// metadata requests create missing topics if the brokers have
// auto.create.topics.enable set.
//
// # Contexts
//
// A context bounds how long a call waits. Canceling it does not undo a request
// that was already sent.
//
// # Concurrency
//
// A Client is safe for concurrent use. Close it last: anything still using it
// fails as if the connection had been lost.
//
// [security guide]: https://github.com/ktxn/ktxn/blob/main/docs/security.md
// [retry table]: https://github.com/ktxn/ktxn/blob/main/docs/internals/retries.md
package netclient

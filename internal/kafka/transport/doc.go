// Package transport sends this module's requests. It contains the kgo clients
// behind a netclient ("lanes"), the lookups of coordinators, versions, features
// and topics, and the retry table that classifies responses.
//
// # Lanes
//
// A kgo client writes one request at a time to a broker, across all its connections, and a broker
// responds to the requests on a connection in order. With a single client, an EndTxn could wait for
// seconds behind a dial, a throttled Produce or a Fetch. Each kind of request therefore has its own
// lanes. A lane is one kgo client, which connects on first use:
//
//   - Coordinator lanes carry InitProducerId, AddPartitionsToTxn, TxnOffsetCommit, TxnShareAcknowledge,
//     EndTxn and heartbeats. There are up to 64 or CoordinatorLanes, plus one per session with
//     OwnConnection.
//   - Produce lanes carry Produce. There are up to 64 or ProduceLanes.
//   - A share lane carries the ShareFetch and ShareAcknowledge of one share consumer. It is not shared,
//     because the broker releases the consumer's records when the connection closes.
//   - The lookup lane, which netclient's KgoClient returns, carries FindCoordinator, Metadata,
//     ApiVersions and DescribeTransactions. It also fetches markers, and reads and trims claim logs.
//
// A connection is blocked while its request replicates, so the coordinator and produce lanes follow the
// demand unless their number is fixed: see lanepool.go. The number of connections thus depends on the
// requests in flight, and not on the number of sessions. One client per session, as in KIP-1310, would
// mean thousands of connections per broker and far more memory (docs/reference/benchmarks.md).
//
// The requests of a transactional ID or a writer reach a broker in order, because they share a lane
// while any of them is in flight. With a fixed number of lanes, they always use the same one. Suppose
// that a session stops waiting for its InitProducerId, and a successor initializes on another
// connection. The abandoned request could arrive second, and fence the successor. So an abandoned
// request counts as in flight until a later one on its connection has ended, and InitProducerId uses
// the ID's lane even with OwnConnection.
//
// The user's options build the lookup lane, which owns the hooks and SASL mechanisms. The other lanes
// copy its values (settings.go) and pass their events on to its hooks (hooks.go), as a loop's group
// clients do. Client metrics (KIP-714) are disabled, because they would describe only one lane.
//
// The files lanegrow.go and laneshrink.go explain when connections are opened and closed.
//
// # Retries
//
// [Lane.Do] retries requests itself, until the caller's context is done. It sends them with kgo's
// Broker.Request. Client.Request would retry invisibly, and a caller that saw only the last rejection
// could not know that an earlier attempt may have been applied.
//
// One table, retryrows.go, classifies each pair of request and error code, so that packages cannot
// disagree and users can look it up (docs/internals/retries.md). The code alone is not enough:
// INVALID_PRODUCER_EPOCH may mean fencing for EndTxn, but is recoverable for Produce. Nor is kerr's
// Retriable flag, which is false for CONCURRENT_TRANSACTIONS and true for CORRUPT_MESSAGE.
//
// Each row also says whether the request may have been applied despite the error. A coordinator can
// write a commit to its log, lose its leadership, and return NOT_COORDINATOR, COORDINATOR_NOT_AVAILABLE
// or COORDINATOR_LOAD_IN_PROGRESS. Its successor then reads the log and completes the commit. A
// coordinator change during a commit therefore costs one DescribeTransactions, or one Initialize before
// TV2.
//
// Concurrent lookups of coordinators, versions, markers and a partition's producers share their
// requests (see rounds.go), and those that any broker can serve are hedged (hedge.go).
//
// # Sent and unsent requests
//
// A request counts as sent once its AppendTo has run. Before that, none of its
// bytes can have left the process. Afterward, the broker may apply it
// regardless of the error the caller gets. [Result] reports whether any attempt
// was sent.
//
// # Contexts
//
// A context bounds waiting and retries. Canceling it does not undo a request
// that was sent. A caller's context is never passed to a Produce or Fetch,
// because on cancellation kgo closes the connection and fails all requests in
// flight on it.
package transport

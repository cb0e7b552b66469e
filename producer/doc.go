// Package producer writes records in the transactions of a
// [txnsession.Session]. Given an initialized session (error checks omitted):
//
//	p, err := producer.New(session)
//	defer p.Close(ctx)
//
//	err = session.Begin(ctx)
//	p.Produce(ctx, &kgo.Record{Topic: "orders", Value: []byte("order 1")}, nil)
//	err = session.Commit(ctx) // flushes the producer first
//
// If one producer is all you need, [NewTransactional] creates the session too.
// For a session from a [txnsession.Pool], call [For]. A handler of
// [github.com/ktxn/ktxn/txnloop] needs no producer, because it writes with its
// Tx. To produce without transactions, use kgo directly. The
// [transactions guide] has more examples.
//
// [Redo] writes the records of a saved transaction again if Kafka has aborted it.
//
// Records, options, partitioners, compressors and hooks are kgo's. A producer
// sends only Produce, Metadata and ApiVersions requests; Redo also reads.
//
// # Records and transactions
//
// A record belongs to the transaction that is open when you call Produce.
// Outside a transaction, or once Commit, Abort or Prepare has begun, the record
// fails with [txnsession.ErrState]. It never ends up in a later transaction.
//
// If a record is accepted and then fails, its transaction can only be aborted,
// so a commit never misses a record, even if you ignore its promise. This
// includes records that are too large and records whose context is done.
//
// A record is rejected instead if no transaction is open to it, if the producer
// is closed, or with kgo.ErrMaxBuffered. Its promise gets the error. If it has
// no promise, the open transaction fails. If there is none, or the record comes
// from TryProduce, it is logged as an error and counted in a metric. After Produce,
// the session's next Begin or Close also fails once, unless the session is a pool's.
//
// # Limits
//
// A producer retries a record until the brokers acknowledge it. The context
// passed to Produce has no effect once the batch has been sent. Only the
// following stop the retries earlier:
//
//   - kgo.UnknownTopicRetries. The default is 4, so records for a nonexistent
//     topic or partition fail after a few seconds.
//   - kgo.RecordRetries and kgo.RecordDeliveryTimeout, which are unlimited by
//     default.
//   - A rejected TLS or SASL handshake.
//   - Version bounds that rule out Produce requests.
//
// Topics must exist, unless the netclient has kgo.AllowAutoTopicCreation and
// the brokers have auto.create.topics.enable.
//
// # Promises
//
// A promise is the callback that you pass to Produce. Each promise runs exactly
// once. Promises run one at a time, in Produce order within a partition, and
// have all returned when Commit, Abort or Flush returns nil. A Commit that
// fails may return before them, so call Abort or Flush before you read what
// they have stored.
//
// A promise may call Produce, even if the buffer is full. It must not call
// Commit, Abort, Flush, Close or ProduceSync. Those methods wait for the
// running promise, so they would block until their context is done, and
// deadlock if it is never canceled. A promise that blocks for a minute is
// logged. A record that a promise produces is rejected if Commit has begun, so
// call Flush before Commit.
//
// # Defaults
//
// Options have kgo's defaults, except that ProducerLinger is 0. A partial batch
// is sent when no request is in flight to its broker or, if the broker is
// continuously busy, on the first response after 10 ms.
//
// # Several producers of one session
//
// Producers of one session share its buffer, batches and connection, because
// sequence numbers belong to the session's identity. So they must agree on all
// options except DefaultProduceTopic, DefaultProduceTopicAlways and
// RecordPartitioner.
//
// [transactions guide]: https://github.com/ktxn/ktxn/blob/main/docs/transactions.md
package producer

// Package sharesink runs sink tasks on a share group (KIP-1302).
//
// A [Task] takes records and puts them somewhere. A [Worker] polls the group,
// hands the records to its tasks, and acknowledges what they have taken:
//
//	type printer struct{}
//
//	func (printer) Start(context.Context, sharesink.TaskContext) error { return nil }
//	func (printer) Put(_ context.Context, rs []*shareconsumer.Record) error {
//		for _, r := range rs {
//			fmt.Printf("%s\n", r.Value)
//		}
//		return nil
//	}
//	func (printer) Stop(context.Context) error { return nil }
//
//	w, err := sharesink.New(nc, sharesink.Config{Group: "printers", Topics: []string{"orders"}},
//		func() sharesink.Task { return printer{} })
//	err = w.Run(ctx) // until ctx is canceled
//
// A plain error from Put rejects the batch, whereas one from a txnloop handler is
// retried. Prefer txnloop unless you need at-least-once mode, a [Flusher] or Kafka
// Connect's configuration.
//
// # Modes
//
// [AtLeastOnce]: a record is accepted after Put has returned nil (and Flush, if
// the task is a [Flusher]) and all that the task produced is written. If
// anything fails before that, the record is delivered again.
//
// [ExactlyOnce] is for output in the same Kafka: what the task produces with
// [TaskContext], the acknowledgements and the dead letters are one transaction.
// On released brokers (Kafka 4.2 and later) it needs a claim log: make the topic
// ktxn-claims once with [shareconsumer.CreateClaimLog], or another one that
// [Config.ClaimLog] names. Without it Run needs KIP-1289, which no release has,
// and fails with [shareconsumer.ErrTransactionalAcksUnsupported].
//
// # What Put returns
//
//	nil            the records are taken
//	Retriable      the records are put again after a backoff, until they are taken
//	RecordErrors   the named records go to the dead letter topic or are rejected,
//	               or are put again later if their error is Retriable; the others
//	               are taken, with all that was produced
//	another error  fatal: the whole batch goes to the dead letter topic or is
//	               rejected, and Config.OnFatal says whether the worker continues
//
// With [Config.RetryFatal], records are put again instead of being rejected.
//
// A panic is a fatal error of type [*PanicError]. In exactly-once mode, Put may
// also return or wrap the error of a promise, or panic with it. If that error
// means that the transaction has failed, it is not fatal: the batch is put
// again.
//
// Records are also put again if their output could not be written, or the dead
// letters of rejected ones. In exactly-once mode a failed Put or commit undoes
// the whole transaction, and the records of the Puts before are put again.
// A record that is put again is as it was read, even if the task has changed it,
// for example to produce it to another topic.
//
// Output that no broker accepts, because it is too large, is a fatal error of
// the batch too. If the output topic does not exist or may not be written to,
// the worker ends and releases the records. A task that has been given a
// redelivered record, as after a restart, reports the error and retries
// instead, so that restarts do not exhaust the delivery limit. The worker
// always ends if a dead letter cannot be written for one of these reasons. A
// missing dead letter topic is found before the first Put.
//
// # Deliveries
//
// A broker delivers a record 5 times and then never again. Records that are put
// again stay locked, the worker renews the locks, and their delivery count stays the
// same however long an outage lasts. It is incremented if the worker stops before
// the record is done, if it dies, or if the lock is lost with a connection.
//
// What is not taken in its last delivery goes to the dead letter topic. If there
// is none, [Config.OnFatal] says whether the worker ends. Both are reported with
// the offsets (a [Failure] with Op "last delivery"), where the records can still
// be read. A worker that dies cannot report them: see [Config.DeadLetterDropped].
// If the broker rejects a dead letter, the worker first finishes its other
// records, which may repeat a Put. One without a key that a compacted topic
// rejects is retried with its origin as the key.
//
// The limit is the group's share.delivery.count.limit (Kafka 4.3 and later; see
// [shareconsumer.SetGroupConfig]), or else the brokers'
// group.share.delivery.count.limit. The worker needs DESCRIBE_CONFIGS on the
// group, or on the cluster, to know it; otherwise it assumes 5.
//
// If locks cannot be renewed (Kafka 4.1, or share.renew.acknowledge.enable=false),
// the worker keeps records until shortly before their locks expire. An outage
// then increments the count each share.record.lock.duration.ms: by default, the
// last one ends after 2.5 minutes. Put and the commit must be done within that
// time too. The worker reports this once (a Failure with Op "renew").
//
// With Config.RetryFatal, a task fetches nothing while a redelivered record in
// one of its last two deliveries fails, and retries that record even without a
// lock. The outage may then last longer than the locks.
//
// # Stopping
//
// When the context of Run is done, a running Put may continue for
// [Config.StopTimeout], and what it has taken is committed. Then its own
// context is canceled. If it returns [RecordErrors], only the records that these
// name are released, and otherwise all of them.
//
// # Several workers
//
// Any number of workers can be in one group, in one process or in several. In
// exactly-once mode each needs its own TransactionalIDPrefix and must keep it
// across restarts: a worker that starts ends what the last one with that prefix
// left open.
//
// # Seeing what happens
//
// Register hooks ([HookCommit], [HookFailure]) with netclient.WithHooks. Logs
// go to the logger of the netclient. There a failure that the worker gets over
// by trying again is a warning only after 5 s, and then once a minute.
package sharesink

// Package kgocompat holds what the library assumes of kgo beyond its API, and all of the library's reflection.
//
// A program's go.mod can select a newer franz-go than [TestedVersion]. Suppose that it stores its SASL mechanisms in
// another type. The library still compiles, and a type assertion that ignored its failure would leave every lane
// without credentials. Three rules prevent that:
//
//  1. Decide by an option's value, with [Value], [Read] or [Inspect]. Use its name only where no value tells: to
//     reject an option even with its default, to leave one out, or to tell kgo's dialer from the user's.
//  2. Read values in a constructor, which can return the error.
//  3. Fail only a call that needs the broken assumption. Rejecting every newer version would stop programs that work.
//
// # Assumptions that are checked at run time
//
// TestConstructorsWithAChangedFranzGo breaks each of these in a copy of franz-go. .ci/recompile runs it.
//
//   - OptValues reports each setting, with the type that it has in the tested version. Every read checks that.
//   - NewClient calls OnNewClient. [Inspect] checks that on each call.
//   - An option is a struct with a function literal that is named after the option. [Identify] checks that once.
//   - The value of kgo.Dialer includes the client's TLS. [ReadDialer] checks that once.
//   - An Offset's JSON has Relative and Lookback. [CheckOffset] checks that once.
//
// # Assumptions that only tests check
//
// No cheap check exists for these. The nightly run repeats their tests with franz-go's latest release.
//
//   - NewClient calls OnNewClient on the hooks in order, before it starts a goroutine. Otherwise Inspect leaks
//     goroutines, or shows its client to the user's hooks: TestPeekLeavesNoTraceOfItsClient.
//   - By then, kgo has set its default dialer and start offset, but no default OnPartitions callbacks. Otherwise a
//     loop takes kgo's callbacks for the user's: TestInspectSeesDefaultsButNoDefaultCallbacks.
//   - Given a compressor, NewClient does not write to an option's arguments. Otherwise loops that share an option
//     have a data race: TestInspectDoesNotWriteToTheCodecs.
//   - kgo has no client-level option that transport.Settings does not know. The lanes would lack such an option:
//     TestSettingsKnowEveryOption.
//   - An Offset's methods keep and clear its flags as [FieldsOf] and [IsNoReset] expect: TestOffsetsAreRead.
//   - kgo calls a request's SetVersion, then checks its context, and calls AppendTo only to write it. Otherwise a
//     request in too low a version closes its connection, or an unsent request counts as sent:
//     TestSendRejectsALowVersion, TestWrittenAfterCancellation.
//   - kgo chooses a request's connection by its key and its Timeout method, and dials with its context. Otherwise
//     requests wait behind slow ones, or open connections that a lane pool has not allowed:
//     TestTrackedKeepsItsConnection, TestADialGuardDecidesOnEachDial.
//   - A canceled request closes its connection only if transport's cancelClosesConnection says so. Otherwise one
//     caller's cancellation breaks the requests of others, which are then retried: TestDoIsCanceledAfterTheWrite.
//   - kgo drops a partition's position before it joins a generation in which another member can own the partition.
//     Otherwise txnsession.PolledBy accepts a stale poll: TestPolledAcrossRebalances.
//   - A record's Recycle finds its pool in the record's context. Otherwise it panics in a loop's handler:
//     TestHandlerMayRecycleItsRecords.
//   - ProcessFetchPartition calls its hook for each batch in order, with the number of records that it has decoded.
//     Otherwise a share consumer rejects intact batches, or takes a damaged one's offsets for gaps:
//     TestEachAcquiredRecordIsReturnedOrReportedWhicheverBatchIsDamaged.
//
// The library also matches five of kgo's texts:
//
//   - "exceeds BrokerMaxReadBytes" and "exceeds BrokerMaxWriteBytes" tell a fetch that can never succeed from one
//     that kgo is retrying: TestOversizedMessagesAreNoPollNotices.
//   - "addr" and "hook" select the hints in netclient.New's errors: TestNewRejectsSeeds, TestNewRejects.
//   - "unable to open connection to broker" marks the warnings that are limited, and their first key is "addr":
//     TestUnreachableBrokersAreLoggedRarely.
//
// # Other reflection
//
// compare.go compares values for which == would panic, and hooks.go recognizes this module's hooks. If
// [SameProducerOpt] stops recognizing an option, producer.New only reads the option again.
package kgocompat

// Package interop tests txnloop beside Java's client and librdkafka on a real Kafka. Each of them shares a
// consumer group with a loop, and both read the output, while the members are killed. Another test shows that
// segmentio/kafka-go returns aborted records.
//
// The tests need a JDK, a C compiler and a large download, so only the nightly run builds them:
//
//	go test -tags interop ./e2e/interop -run . -timeout 1h
//
// # The programs
//
// _java and _librdkafka each have one program. The loop runs in a copy of the test binary. The first argument
// selects what a program does, and the settings have the form consumer:KEY=VALUE or producer:KEY=VALUE:
//
//	read BROKERS TOPIC SETTING...
//	copy BROKERS INPUT OUTPUT SETTING...
//
// read prints each value as a line. copy is a member of a group. It writes each input to the output in a
// transaction, and appends the client's name to the value. It prints "committed" or "aborted" after a transaction,
// and takes commands for its next transaction from stdin:
//
//	abort               write the output, and then abort
//	halt after output   print "halted" when the output is written, and wait
//	halt after offsets  the same when the offsets are in the transaction too
//	continue            end the wait
//
// A program exits when its stdin is closed, so that it does not outlive the test.
//
// Java's program also has "parse TEXT", which prints the PreparedTxnState with that text.
//
// The program in _kafkago only reads. It takes BROKERS TOPIC GROUP, and prints each value as a quoted string.
package interop

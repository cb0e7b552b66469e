// Package testkit contains helpers for tests and examples. A [Kit] gives one test a cluster,
// a topic, a fault-injecting network and clients. The subpackages provide the parts:
//
//   - tier decides which tests run
//   - bubble runs a test on an embedded cluster with a simulated clock
//   - kafkatest runs a real Kafka
//   - dbtest runs real database servers
//   - faultnet is a network that breaks at a chosen request
//   - faulttable tests each request that a client sends with each fault
//   - outage takes the brokers or a database away from a sample program
//   - repairsim runs random scripts against the repair of lost markers
//   - markerloss describes the markers that txntest has lost
//   - readback reads records and offsets back
//   - child runs the current program in a process that can be killed or frozen
//   - pagetable keeps a generated table in a page of the manual up to date
//   - mutant breaks one rule of the library at a time, to show that a test notices
//
// The embedded cluster is in the package txntest, because users test with it too.
package testkit

// Package kafkatest runs a real Apache Kafka for tests. Maven downloads the jars of
// each version once. The nodes are child processes of the test binary, or of a server
// that several test binaries share.
//
// # Which cluster to use
//
// [Shared] returns the one cluster of a [Spec] that all tests of a process use. Under
// ./test, all processes use it: the environment variable KTXN_KAFKATEST has the address
// of a server that runs the nodes (kafkatest exec starts it). So a test uses topics and
// transactional IDs of its own ([Topic], [UniqueID]), and Kill, Stop, Continue and
// Restart return [ErrShared]. A test that kills nodes starts a cluster by [Own], which
// ends with the test. So does one that delays or cuts the network ([Spec.Proxied]).
// Such tests take turns, across all packages, so that they do not starve each other.
//
// A package whose tests use Shared ends the clusters in TestMain:
//
//	func TestMain(m *testing.M) {
//		goleak.VerifyTestMain(kafkatest.Main(m))
//	}
//
// Each running node has a goroutine: a test that looks for leaked goroutines itself
// calls goleak.IgnoreCurrent after Shared.
//
// # Which release
//
// [Latest] and the specs derived from it have the newest release, or the one in the environment
// variable KTXN_KAFKA_VERSION, such as 2.8.2. A test that depends on a [Feature] says so with
// [Needs], and is skipped on a release without it.
//
// # What is needed
//
// Java 17 or newer (java) and Maven (mvn) must be on the PATH, and Maven must reach its
// repository in the first run of each version. Without Java or Maven, Start returns a
// [*MissingError], and tests skip or fail (see [Require]). The jars are in the directory ktxn
// of the user's cache directory, or in KTXN_KAFKA_CACHE. You may delete them while no
// test runs.
//
// # What is left behind
//
// Only the jars are left. On Linux the kernel kills the nodes when the process that
// started them ends, in whatever way. The next Start removes the files of processes
// that were killed.
package kafkatest

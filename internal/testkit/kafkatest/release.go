package kafkatest

import (
	"cmp"
	"os"
	"testing"

	"github.com/ktxn/ktxn/internal/testkit/tier"
)

// versionEnv is the environment variable that chooses the release of [Latest].
const versionEnv = "KTXN_KAFKA_VERSION"

// newestVersion is the release of [Latest] unless versionEnv is set.
const newestVersion = "4.4.0"

// Version returns the release that the tests run on: KTXN_KAFKA_VERSION, or the newest.
func Version() string { return cmp.Or(os.Getenv(versionEnv), newestVersion) }

// Feature is something that only some releases have.
type Feature struct {
	name        string
	first, last release // last is zero if the newest release and its successors have it
}

// release is a major and a minor version.
type release struct{ major, minor int }

// The features that tests depend on.
var (
	DescribeTransactions = Feature{name: "DescribeTransactions and ListTransactions", first: release{3, 0}}
	MaxTimestamp         = Feature{name: "the newest timestamp in ListOffsets", first: release{3, 0}}
	BatchedLookups       = Feature{name: "several keys in FindCoordinator", first: release{3, 0}}
	// SecureClusters need a first SCRAM user, which earlier releases take only through ZooKeeper.
	SecureClusters = Feature{name: "SCRAM users at formatting", first: release{3, 5}}
	TV2            = Feature{name: "transaction version 2", first: release{4, 0}}
	KIP848         = Feature{name: "KIP-848 groups", first: release{4, 0}}
	TwoPhaseCommit = Feature{name: "two-phase commit", first: release{4, 1}}
	ShareGroups    = Feature{name: "share groups", first: release{4, 2}}
	GroupLimits    = Feature{name: "a share group's own limits", first: release{4, 3}}
	LostMarkers    = Feature{name: "the bug that loses markers", first: release{4, 3}, last: release{4, 4}}
	OffsetTopicIDs = Feature{name: "topic IDs in TxnOffsetCommit", first: release{4, 4}}
	// DeleteHorizon is the time at which a tombstone expires, stored in its batch (KIP-534).
	DeleteHorizon = Feature{name: "delete horizons in batches", first: release{3, 1}}
	// TimestampLimit rejects records that are more than an hour ahead.
	TimestampLimit = Feature{name: "a default limit on timestamps", first: release{4, 0}}
	// FetchTopicIDs came with Fetch v13.
	FetchTopicIDs = Feature{name: "topic IDs in Fetch", first: release{3, 1}}
	// ProduceTopicIDs came with Produce v13.
	ProduceTopicIDs = Feature{name: "topic IDs in Produce", first: release{4, 1}}
	// AbortMaySkipEpoch is KAFKA-19367. Sessions assume it of every 4.0 release, and so avoid the last epoch.
	AbortMaySkipEpoch = Feature{name: "aborts that may skip an epoch", first: release{4, 0}, last: release{4, 0}}
	// FencingAborts are how a session aborts, with InitProducerId, if a request of the transaction is in doubt.
	FencingAborts = Feature{name: "aborts with a new epoch", first: release{3, 0}, last: release{3, 6}}
	// coordinatorReloads is KAFKA-15468: see [Cluster.Unwedge]. Earlier releases run with ZooKeeper.
	coordinatorReloads = Feature{name: "coordinators that reload at each ISR change", first: release{3, 3}, last: release{3, 7}}
	// BrokerDeadLetters are those of KIP-1191.
	BrokerDeadLetters = Feature{name: "dead letters that the broker writes", first: release{4, 4}}
	// ModeledByTxntest is for tests that compare txntest with Kafka, response by response.
	ModeledByTxntest = Feature{name: "the responses that txntest models", first: release{4, 4}}
)

// Has reports whether the spec's release has the feature.
func (s Spec) Has(f Feature) bool {
	if f.last != (release{}) && s.atLeast(f.last.major, f.last.minor+1) {
		return false
	}
	return s.atLeast(f.first.major, f.first.minor)
}

// Needs skips the test unless the release of [Latest] has the features. Call it before the
// cluster starts, and not for embedded clusters.
func Needs(tb testing.TB, features ...Feature) {
	tb.Helper()
	tier.AsksForKafka(tb)
	spec := Latest()
	if _, err := (Spec{Version: spec.Version}).check(); err != nil {
		tb.Fatalf("%s: %v", versionEnv, err)
	}
	for _, f := range features {
		if !spec.Has(f) {
			tb.Skipf("needs %s, as in Kafka %d.%d but not in %s: unset %s", f.name, f.first.major, f.first.minor, spec.Version, versionEnv)
		}
	}
}

// NeedsGroupSetting is Needs for a setting that a test gives a share group.
func NeedsGroupSetting(tb testing.TB, name string) {
	tb.Helper()
	switch name {
	case "share.delivery.count.limit", "share.renew.acknowledge.enable", "share.partition.max.record.locks":
		Needs(tb, GroupLimits)
	}
}

// requireSpec skips the test if it cannot run on the chosen release, and returns spec with its defaults.
func requireSpec(tb testing.TB, spec Spec) Spec {
	tb.Helper()
	requireTools(tb)
	if chosen := os.Getenv(versionEnv); chosen != "" {
		Needs(tb, spec.needs()...)
		if spec.Version != "" && spec.Version != chosen {
			tb.Skipf("runs on Kafka %s only: unset %s", spec.Version, versionEnv)
		}
	}
	spec, err := spec.check()
	if err != nil {
		tb.Fatal(err)
	}
	return spec
}

// needs returns the features without which no cluster can have this spec.
func (s Spec) needs() (features []Feature) {
	if s.Secure {
		features = append(features, SecureClusters)
	}
	if s.TransactionVersion > 0 {
		features = append(features, TV2)
	}
	if s.TwoPhaseCommit {
		features = append(features, TwoPhaseCommit)
	}
	return features
}

package kafkatest

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// Default leaves [Spec.TransactionVersion] and [Spec.ShareVersion] to the broker.
const Default = -1

// Spec says which cluster a test needs. [Shared] returns the same cluster for equal specs,
// so use one that other tests use too. Start from [Latest], [TV0] or another function
// below: the zero value has TransactionVersion 0.
type Spec struct {
	// Version is the release of Apache Kafka, 2.8.0 or newer ("4.4.0").
	Version string
	// Nodes is 1, 3 or 6. Each node is a broker, and the first three are also controllers,
	// except before 3.3, which uses ZooKeeper. Node IDs start at 1.
	Nodes int
	// TransactionVersion is the finalized transaction.version: 0, 1,
	// 2, or Default. Brokers before 4.0 do not have the feature: 0 and Default
	// mean the same there.
	TransactionVersion int
	// ShareVersion is the finalized share.version: 0, 1, 2, or Default. Kafka 4.1
	// serves share groups only when it is 1.
	ShareVersion int
	// UnstableAPIs makes brokers offer API versions that may still change
	// (unstable.api.versions.enable).
	UnstableAPIs bool
	// TwoPhaseCommit lets producers run transactions without a timeout
	// (transaction.two.phase.commit.enable). InitProducerId v6 needs
	// UnstableAPIs too.
	TwoPhaseCommit bool
	// Secure makes clients use SASL_SSL with SCRAM-SHA-256 or an [OAuthToken]. Only the super user has
	// permissions, until [Cluster.Allow] grants some to a user of [Cluster.AddUser].
	Secure bool
	// Proxied makes each node advertise a TCP proxy in the process that starts it, so that
	// clients and other brokers pass through it. The controller quorum does not. See
	// [Cluster.SetRoundTrip] and [Cluster.CutOff].
	Proxied bool
	// JVM replaces the flags of each node's Java. By default they choose a small heap
	// and a fast start, at the cost of speed later. Set JVM for benchmarks.
	JVM string
	// Overrides has lines for each node's server.properties, which replace others with
	// the same key.
	Overrides string
}

// Latest is one node of the release that [Version] returns, with its defaults.
func Latest() Spec {
	return Spec{Version: Version(), Nodes: 1, TransactionVersion: Default, ShareVersion: Default}
}

// TV0 is Latest with transaction.version 0.
func TV0() Spec {
	s := Latest()
	s.TransactionVersion = 0
	return s
}

// ThreeNodes is Latest with three nodes.
func ThreeNodes() Spec {
	s := Latest()
	s.Nodes = 3
	return s
}

// Secured is Latest with Secure.
func Secured() Spec {
	s := Latest()
	s.Secure = true
	return s
}

// Prepared is Latest with UnstableAPIs and TwoPhaseCommit.
func Prepared() Spec {
	s := Latest()
	s.UnstableAPIs, s.TwoPhaseCommit = true, true
	return s
}

// Kafka41 is one node of 4.1, the first release with share groups, which are enabled.
func Kafka41() Spec {
	s := Latest()
	s.Version, s.ShareVersion = "4.1.1", 1
	return s
}

// Kafka39 is one node of 3.9, the last release without transaction.version.
func Kafka39() Spec {
	s := Latest()
	s.Version = "3.9.1"
	return s
}

var versionPattern = regexp.MustCompile(`^(\d+)\.(\d+)\.\d+$`)

// check fills in defaults. It returns an error if no cluster can be like that.
func (s Spec) check() (Spec, error) {
	if s.Version == "" {
		s.Version = Latest().Version
	}
	if s.Nodes == 0 {
		s.Nodes = 1
	}
	switch {
	case !versionPattern.MatchString(s.Version):
		return s, fmt.Errorf("kafkatest: version %q is not of the form 4.4.0", s.Version)
	case !s.atLeast(2, 8):
		return s, fmt.Errorf("kafkatest: version %s is older than 2.8.0", s.Version)
	case s.Nodes != 1 && s.Nodes != 3 && s.Nodes != 6:
		return s, fmt.Errorf("kafkatest: %d nodes, want 1, 3 or 6", s.Nodes)
	case s.ShareVersion > 0 && !s.atLeast(4, 1):
		return s, fmt.Errorf("kafkatest: %s has no share.version", s.Version)
	}
	for _, f := range s.needs() {
		if !s.Has(f) {
			return s, fmt.Errorf("kafkatest: %s lacks %s", s.Version, f.name)
		}
	}
	s.TransactionVersion = max(s.TransactionVersion, Default)
	if !s.Has(TV2) {
		s.TransactionVersion = Default // so that Latest and TV0 share a cluster
	}
	s.ShareVersion = max(s.ShareVersion, Default)
	return s, nil
}

// String returns the cluster's name in messages: "kafka 4.4.0 x3 transaction.version=0".
func (s Spec) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "kafka %s x%d", s.Version, s.Nodes)
	for _, f := range s.features() {
		b.WriteString(" " + f)
	}
	for _, f := range []struct {
		name string
		on   bool
	}{{"unstable", s.UnstableAPIs}, {"2pc", s.TwoPhaseCommit}, {"secure", s.Secure}, {"proxied", s.Proxied}} {
		if f.on {
			b.WriteString(" " + f.name)
		}
	}
	if s.JVM != "" {
		fmt.Fprintf(&b, " [%s]", s.JVM)
	}
	if s.Overrides != "" {
		fmt.Fprintf(&b, " %q", s.Overrides)
	}
	return b.String()
}

func (s Spec) atLeast(major, minor int) bool {
	m := versionPattern.FindStringSubmatch(s.Version)
	if m == nil {
		return false
	}
	a, _ := strconv.Atoi(m[1])
	b, _ := strconv.Atoi(m[2])
	return a > major || a == major && b >= minor
}

// features returns the features to finalize when the data directories are formatted.
func (s Spec) features() []string {
	var fs []string
	if s.TransactionVersion != Default && s.atLeast(4, 0) {
		fs = append(fs, "transaction.version="+strconv.Itoa(s.TransactionVersion))
	}
	if s.ShareVersion != Default && s.atLeast(4, 1) {
		fs = append(fs, "share.version="+strconv.Itoa(s.ShareVersion))
	}
	return fs
}

// replicas returns the replication factor of topics.
func (s Spec) replicas() int { return min(3, s.Nodes) }

// heap returns the size of a node's heap in megabytes.
func (s Spec) heap() int {
	if s.Nodes > 1 {
		return 512
	}
	return 1024
}

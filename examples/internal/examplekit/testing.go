package examplekit

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/txntest"
)

// Kafka28 starts an embedded cluster with the requests of Kafka 2.8, and returns its brokers.
func Kafka28(tb testing.TB) string {
	tb.Helper()
	return strings.Join(txntest.NewCluster(tb, txntest.KfakeOpts(kfake.MaxVersions(kversion.V2_8_0()))).ListenAddrs(), ",")
}

package examplekit

import (
	"log"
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

// CaptureLog collects the output of the default logger until stop returns it. The logger is
// global, so the test must not be parallel.
func CaptureLog(tb testing.TB) (stop func() string) {
	tb.Helper()
	var logged strings.Builder
	previous := log.Writer()
	log.SetOutput(&logged)
	tb.Cleanup(func() { log.SetOutput(previous) })
	return func() string {
		log.SetOutput(previous)
		return logged.String()
	}
}

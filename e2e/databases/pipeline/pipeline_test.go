package pipeline_test

import (
	"fmt"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/ktxn/ktxn/e2e/databases/pipeline"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txntest"
)

func TestEachRowArrivesOnceWhileWorkersAndServersFail(t *testing.T) {
	cluster := kafkatest.Own(t, kafkatest.Latest())
	for _, kind := range dbtest.Kinds() {
		t.Run(string(kind), func(t *testing.T) {
			cfg := pipeline.Config{Rows: 3000, Faults: 10, DatabaseRestarts: 1, Late: 2 * time.Second}
			switch kind {
			case dbtest.Postgres:
				cfg.BrokerRestarts, cfg.Failover = 1, true
			case dbtest.SQLite:
				cfg.DatabaseRestarts = 0
			}
			prove(t, pipeline.Kafka{Seeds: cluster.Seeds(), Cluster: cluster}, kind, cfg)
		})
	}
}

func TestEachRowArrivesOnceOnTheEmbeddedCluster(t *testing.T) {
	prove(t, embedded(t), dbtest.SQLite, pipeline.Config{Rows: 600, Faults: 4})
}

func TestAWorkerThatExitsFailsTheRun(t *testing.T) {
	program, err := exec.LookPath("true")
	require.NoError(t, err)
	_, err = pipeline.Run(t.Context(), embedded(t), dbtest.Own(t, dbtest.SQLite), pipeline.Config{Rows: 100, WithoutReceipts: program})
	require.ErrorContains(t, err, "has failed: exit status 0")
}

func embedded(t *testing.T) pipeline.Kafka {
	return pipeline.Kafka{Seeds: txntest.NewCluster(t, txntest.KfakeOpts(kfake.GroupMinSessionTimeout(time.Second))).ListenAddrs()}
}

func prove(t *testing.T, kafka pipeline.Kafka, kind dbtest.Kind, cfg pipeline.Config) {
	began := time.Now()
	cfg.Seed, cfg.Log = testkit.Seed(t), func(format string, args ...any) {
		t.Logf("%.2fs %s", time.Since(began).Seconds(), fmt.Sprintf(format, args...))
	}
	report, err := pipeline.Run(t.Context(), kafka, dbtest.Own(t, kind), cfg)
	t.Log(report)
	require.NoError(t, err)
	published := cfg.Rows + report.LateRows - report.Failover.LostOrders + report.Failover.PublishedOrders
	require.Equal(t, pipeline.Tally{Once: published}, report.Orders)
	require.Equal(t, pipeline.Tally{Once: published}, report.Bills)

	require.Equal(t, cfg.Faults, report.Counts[pipeline.Kills]+report.Counts[pipeline.Freezes])
	require.Equal(t, cfg.BrokerRestarts, report.Counts[pipeline.BrokerRestarts])
	require.Equal(t, cfg.DatabaseRestarts, report.Counts[pipeline.DatabaseRestarts])
}

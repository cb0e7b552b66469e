package relaytest_test

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/repairsim"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
)

func TestRepairIsCompleteForRelays(t *testing.T) {
	repairsim.Run(t, repairsim.Config{Seeds: 30, LosesMarkers: true, NewOutbox: newSimulatedOutbox})
}

type simulatedOutbox struct {
	db  *sql.DB
	box *outbox.Box
}

func newSimulatedOutbox(t *testing.T) repairsim.Outbox {
	o := simulatedOutbox{dbtest.New(t, dbtest.SQLite).Open(t), outbox.New(outbox.SQLite)}
	o.db.SetMaxOpenConns(1) // SQLite waits for a lock on the real clock
	require.NoError(t, o.box.Migrate(t.Context(), o.db))
	return o
}

func (o simulatedOutbox) Add(ctx context.Context, records []*kgo.Record) error {
	tx, err := o.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback() //nolint:errcheck // it fails after Commit
	if err := o.box.Add(ctx, tx, records...); err != nil {
		return err
	}
	return tx.Commit()
}

func (o simulatedOutbox) Relay(ctx context.Context, nc *netclient.Client, name string) error {
	relay, err := o.box.Relay(o.db, nc, name, outbox.PollEvery(time.Second), outbox.ProducerOpts(kgo.RecordPartitioner(kgo.ManualPartitioner())))
	if err != nil {
		return err
	}
	return relay.Run(ctx)
}

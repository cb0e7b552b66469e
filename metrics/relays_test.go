package metrics_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/outbox"
)

// unreachable is a database that is down. e2e/databases/boxtest has the tests with real ones.
type unreachable struct{ driver.Connector }

func (unreachable) Connect(context.Context) (driver.Conn, error) {
	return nil, errors.New("connection refused")
}

func (k *kit) startRelay(name string) (stop func() error) {
	k.Helper()
	db := sql.OpenDB(unreachable{})
	k.Cleanup(func() { db.Close() })
	relay, err := outbox.New(outbox.Postgres).Relay(db, k.nc, name)
	require.NoError(k, err)
	return k.start(relay.Run)
}

func TestSeriesOfARelayExistWhileOneOfItsNameRuns(t *testing.T) {
	inBubble(t, func(k *kit) {
		stopFirst, stopSecond := k.startRelay("shop"), k.startRelay("shop")
		bubble.Pass(2500 * time.Millisecond) // each tries once a second
		want := values{
			"relay.active shop": 0, "relay.failing shop": 1, "relay.failures shop lease": 6,
			"relay.failures shop send": 0, "relay.sent_rows shop": 0, "relay.set_aside_rows shop": 0,
		}
		k.requireValues(want)
		require.Empty(k, k.keysWith("backlog"), "an unknown backlog must not look like an empty one")

		require.NoError(k, stopFirst())
		k.requireValues(want)
		require.NoError(k, stopSecond())
		k.collector.OnRelayCommit(outbox.Commit{Relay: "shop", Rows: 1})
		require.Empty(k, k.keysWith("relay"))
	})
}

func TestRowsAreCountedByRelay(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.startRelay("shop")
		k.startRelay("billing")
		bubble.Pass(0)
		k.collector.OnRelayCommit(outbox.Commit{Relay: "shop", Rows: 3})
		k.collector.OnRelayCommit(outbox.Commit{Relay: "shop", Rows: 4})
		k.collector.OnRelayFailure(outbox.Failure{Relay: "shop", Op: "set aside", Err: errors.New("the UPDATE has failed")})
		k.collector.OnRelayFailure(outbox.Failure{Relay: "shop", Op: "set aside", Fatal: true, Err: &outbox.Error{Err: new(outbox.RowError)}})
		k.requireValues(values{
			"relay.sent_rows shop": 7, "relay.set_aside_rows shop": 1, "relay.failures shop set aside": 2,
			"relay.sent_rows billing": 0, "relay.set_aside_rows billing": 0, "relay.failures billing set aside": 0,
		})
	})
}

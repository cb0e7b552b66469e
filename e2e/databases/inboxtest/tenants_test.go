package inboxtest_test

import (
	"context"
	"database/sql"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop/txnlooptest"
)

func TestFunctionThatSwitchesToATenantLosesNoRecord(t *testing.T) {
	for name, statement := range map[string]string{
		"schema with an inbox": "SET LOCAL search_path = tenant, public",
		"schema without one":   "SET LOCAL search_path = bare",
		"role":                 "SET LOCAL ROLE pg_monitor",
	} {
		t.Run(name, func(t *testing.T) {
			on(t, postgres, func(k *kit) {
				k.exec("CREATE SCHEMA tenant", "CREATE TABLE tenant.inbox (LIKE inbox)",
					"CREATE SCHEMA bare", "CREATE VIEW bare.effects AS SELECT n FROM effects",
					"GRANT ALL ON effects, effects_seq_seq TO pg_monitor")
				h := k.warm(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
					statements := statement + ";" + insertEffect(r)
					if number(r) == 2 { // the transaction ends here, before it has reached all its records
						statements += "; SELECT pg_sleep(1.1)"
					}
					_, err := tx.ExecContext(ctx, statements)
					return err
				})
				_, err := txnlooptest.Call(k.Context(), h, records(upTo(10)...)...)
				require.NoError(k, err)
				require.Equal(k, upTo(10), k.effects())
				require.Equal(k, 10, k.marks())
			})
		})
	}
}

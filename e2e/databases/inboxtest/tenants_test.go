package inboxtest_test

import (
	"context"
	"database/sql"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/outbox"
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

// docs/reference/sql.md advises including the schema in the table names.
func TestTenantsShareTablesWhoseNamesIncludeTheSchema(t *testing.T) {
	on(t, postgres, func(k *kit) {
		qualified, unqualified := outbox.New(outbox.Postgres, outbox.Table("public.outbox")), outbox.New(outbox.Postgres)
		require.NoError(k, qualified.Migrate(k.Context(), k.plain))
		k.exec("CREATE SCHEMA tenant", "CREATE TABLE tenant.outbox (LIKE outbox INCLUDING ALL)", "CREATE TABLE tenant.inbox (LIKE inbox INCLUDING ALL)")
		k.db.SetMaxOpenConns(1) // so that each transaction gets the connection with the tenant's search_path
		asTenant := func(out *outbox.Box) handleFunc {
			return func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
				_, err := tx.ExecContext(ctx, "SET search_path = tenant, public")
				return errors.Join(err, out.Add(ctx, tx, &kgo.Record{Topic: "bills", Value: r.Value}))
			}
		}
		const counts = "SELECT count(*) FROM public.outbox UNION ALL SELECT count(*) FROM tenant.outbox"
		k.configure(inbox.Table("public.inbox"))
		k.call(asTenant(qualified), records(0)...)
		k.call(asTenant(qualified), records(0)...)
		require.Equal(k, []int{1, 0}, k.ints(counts))

		k.configure()
		k.call(asTenant(unqualified), records(0)...)
		require.Equal(k, []int{1, 1}, k.ints(counts), "the record is applied again, and no relay sees its row")
	})
}

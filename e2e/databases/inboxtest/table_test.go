package inboxtest_test

import (
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
)

func TestTableThatCannotTellMarksApartEndsRun(t *testing.T) {
	onLoop(t, except(dbtest.SQLite), func(k *loopKit) {
		if k.d.Kind == dbtest.Postgres { // every mark is new
			k.exec(`ALTER TABLE inbox DROP CONSTRAINT inbox_pkey`)
		} else { // none is, since INSERT IGNORE hides the missing partition
			k.exec("ALTER TABLE inbox PARTITION BY LIST (`partition`) (PARTITION other VALUES IN (7))")
		}
		k.produce(1)
		loop := k.start(k.handler(apply))
		k.await("the call", func() bool { return len(k.failed(""))+len(k.effects()) > 0 })
		require.Empty(k, k.effects())
		require.ErrorIs(k, loop.wait(), inbox.ErrInvalid)
		require.ErrorContains(k, loop.wait(), "cannot tell new marks from existing ones")
	})
}

func TestServerThatAllowsNoWriteUnderReadCommittedGetsItsDefault(t *testing.T) {
	onLoop(t, []dbtest.Kind{dbtest.MariaDB}, func(k *loopKit) {
		refused := k.faults.Inject(sqlfault.Fault{
			Match: "READ COMMITTED", Times: sqlfault.Forever, Action: sqlfault.FailBefore,
			Err: &mysql.MySQLError{Number: 1665, Message: "BINLOG_FORMAT = STATEMENT"},
		})
		k.produce(3)
		k.start(k.handler(apply)).finish()
		require.Equal(k, upTo(3), k.effects())
		require.Positive(k, refused.Hits())
	})
}

// docs/reference/sql.md advises partitioning only by columns of the primary key.
func TestInboxCanBePartitionedByAColumnOfItsKey(t *testing.T) {
	on(t, postgres, func(k *kit) {
		k.exec("ALTER TABLE inbox RENAME TO plain", `CREATE TABLE inbox (LIKE plain INCLUDING ALL) PARTITION BY HASH ("offset")`,
			"CREATE TABLE even PARTITION OF inbox FOR VALUES WITH (MODULUS 2, REMAINDER 0)",
			"CREATE TABLE odd PARTITION OF inbox FOR VALUES WITH (MODULUS 2, REMAINDER 1)")
		l := k.withCluster(1, false)
		l.processNew(5)
		l.commitOffset(0, 0)
		l.process(5, k.handler(apply))
		require.Equal(k, upTo(5), k.effects())
	})
}

// docs/reference/inbox.md advises writing only to InnoDB tables.
func TestOnlyAnInnoDBTableUndoesAFailedRecord(t *testing.T) {
	for engine, want := range map[string][]int{"InnoDB": {0}, "MyISAM": {0, 0}} {
		t.Run(engine, func(t *testing.T) {
			onMySQL(t, func(k *kit) {
				k.exec("ALTER TABLE effects ENGINE = " + engine)
				_, err := txnlooptest.Call(k.Context(), k.handler(failing(errBad, 0)), records(0)...)
				if engine == "MyISAM" && k.enforcesGTIDConsistency() {
					require.ErrorIs(k, err, &mysql.MySQLError{Number: violatesGTIDConsistency})
					require.Empty(k, k.effects())
					return
				}
				require.ErrorIs(k, err, errBad)
				k.call(apply, records(0)...)
				require.Equal(k, want, k.effects())
			})
		})
	}
}

const violatesGTIDConsistency = 1785

// enforcesGTIDConsistency reports whether the server rejects a write to a MyISAM table in the inbox's transaction.
// MySQL 9.6 does so by default.
func (k *kit) enforcesGTIDConsistency() bool {
	return k.d.Kind == dbtest.MySQL && k.ints("SELECT @@enforce_gtid_consistency = 'ON'")[0] == 1
}

package snippets_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jmoiron/sqlx"
	_ "github.com/lib/pq"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/pgdialect"
	_ "github.com/uptrace/bun/driver/pgdriver"
	"gorm.io/driver/mysql"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"

	"github.com/ktxn/ktxn/e2e/databases/snippets"
	"github.com/ktxn/ktxn/e2e/databases/snippets/store"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
)

// billingTx is a transaction of any library. saveBill inserts a row with the library's own API, so its error
// is the one that an application would return.
type billingTx struct {
	outbox.Tx
	saveBill func(ctx context.Context, customer string) error
}

// library connects to a database through a library and its driver.
type library func(*testing.T, dbtest.Database) inbox.Begin[billingTx]

func billing[T any](begin inbox.Begin[T], saveBill func(ctx context.Context, tx T, customer string) error) inbox.Begin[billingTx] {
	return func(ctx context.Context) (billingTx, outbox.Tx, error) {
		own, tx, err := begin(ctx)
		return billingTx{tx, func(ctx context.Context, customer string) error { return saveBill(ctx, own, customer) }}, tx, err
	}
}

type bill struct{ Customer string }

func open(t *testing.T, driver, dsn string) *sql.DB {
	db, err := sql.Open(driver, dsn)
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	return db
}

func exec(t *testing.T, db *sql.DB, statements ...string) {
	for _, statement := range statements {
		_, err := db.ExecContext(t.Context(), statement)
		require.NoError(t, err, statement)
	}
}

func withSQL(t *testing.T, d dbtest.Database) inbox.Begin[billingTx] {
	return billing(inbox.SQL(d.Open(t)), func(ctx context.Context, tx *sql.Tx, customer string) error {
		_, err := tx.ExecContext(ctx, "INSERT INTO bills (customer) VALUES ('"+customer+"')")
		return err
	})
}

func withPgxAndSqlc(t *testing.T, d dbtest.Database) inbox.Begin[billingTx] {
	pool, err := pgxpool.New(t.Context(), d.DSN)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	return billing(beginPgx(pool), func(ctx context.Context, tx pgx.Tx, customer string) error {
		return store.New(tx).SaveBill(ctx, customer)
	})
}

func withSqlx(driver string) library {
	return func(t *testing.T, d dbtest.Database) inbox.Begin[billingTx] {
		return billing(beginSqlx(sqlx.NewDb(open(t, driver, d.DSN), driver)), func(ctx context.Context, tx *sqlx.Tx, customer string) error {
			_, err := tx.NamedExecContext(ctx, "INSERT INTO bills (customer) VALUES (:customer)", bill{customer})
			return err
		})
	}
}

func withGORM(translatesErrors bool) library {
	return func(t *testing.T, d dbtest.Database) inbox.Begin[billingTx] {
		dialector := mysql.New(mysql.Config{Conn: d.Open(t)})
		if d.Kind == dbtest.Postgres {
			dialector = postgres.New(postgres.Config{Conn: d.Open(t)})
		}
		db, err := gorm.Open(dialector, &gorm.Config{TranslateError: translatesErrors, Logger: logger.Discard})
		require.NoError(t, err)
		return billing(beginGORM(db), func(_ context.Context, tx *gorm.DB, customer string) error { return tx.Create(&bill{customer}).Error })
	}
}

func withBun(t *testing.T, d dbtest.Database) inbox.Begin[billingTx] {
	return billing(beginBun(bun.NewDB(open(t, "pg", d.DSN), pgdialect.New())), func(ctx context.Context, tx bun.Tx, customer string) error {
		_, err := tx.NewInsert().Model(&bill{customer}).Exec(ctx)
		return err
	})
}

// SQLite has one driver, whose errors inboxtest covers. ent is in testdata/ent.
func TestErrorsAreClassifiedWithEveryLibrary(t *testing.T) {
	t.Parallel()
	t.Run("database-sql", func(t *testing.T) { testErrorClasses(t, withSQL, outbox.Postgres, outbox.MySQL) })
	t.Run("pgx-sqlc", func(t *testing.T) { testErrorClasses(t, withPgxAndSqlc, outbox.Postgres) })
	t.Run("sqlx-pq", func(t *testing.T) { testErrorClasses(t, withSqlx("postgres"), outbox.Postgres) })
	t.Run("sqlx-mysql", func(t *testing.T) { testErrorClasses(t, withSqlx("mysql"), outbox.MySQL) })
	t.Run("gorm", func(t *testing.T) { testErrorClasses(t, withGORM(false), outbox.Postgres, outbox.MySQL) })
	t.Run("gorm-translated", func(t *testing.T) { testErrorClasses(t, withGORM(true), outbox.Postgres, outbox.MySQL) })
	t.Run("bun-pgdriver", func(t *testing.T) { testErrorClasses(t, withBun, outbox.Postgres) })
}

// billsSchema has a table with a trigger. If a bill's customer is an error code, inserting it fails with that code.
var billsSchema = map[outbox.Dialect][]string{
	outbox.Postgres: {
		`CREATE TABLE bills (id serial PRIMARY KEY, customer text NOT NULL UNIQUE)`,
		`CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'injected' USING ERRCODE = left(NEW.customer, 5); END $$`,
		`CREATE TRIGGER at_insert BEFORE INSERT ON bills FOR EACH ROW WHEN (NEW.customer ~ '^\d\w{4}$') EXECUTE FUNCTION fail()`,
		`CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON bills INITIALLY DEFERRED FOR EACH ROW WHEN (NEW.customer LIKE '% at commit') EXECUTE FUNCTION fail()`,
	},
	outbox.MySQL: {
		`CREATE TABLE bills (id serial PRIMARY KEY, customer varchar(20) NOT NULL UNIQUE)`,
		`CREATE TRIGGER at_insert BEFORE INSERT ON bills FOR EACH ROW BEGIN DECLARE code varchar(20) DEFAULT NEW.customer; ` +
			`IF code REGEXP '^[0-9]+$' THEN SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = code, MESSAGE_TEXT = 'injected'; END IF; END`,
	},
}

// biller is an inbox and the table bills, which its function reaches through a library.
type biller struct {
	dbtest.Kind
	db    *sql.DB
	box   *inbox.Box
	begin inbox.Begin[billingTx]
}

func testErrorClasses(t *testing.T, connect library, dialects ...outbox.Dialect) {
	t.Parallel()
	for _, dialect := range dialects {
		for _, kind := range dbtest.Kinds() {
			if kind.Dialect() != dialect {
				continue
			}
			t.Run(string(kind), func(t *testing.T) {
				t.Parallel()
				d := dbtest.New(t, kind)
				b := biller{kind, d.Open(t), inbox.New(dialect, "billing"), connect(t, d)}
				require.NoError(t, b.box.Migrate(t.Context(), b.db))
				exec(t, b.db, billsSchema[dialect]...)
				t.Run("lock-timeout", b.lockTimeoutIsRetriable)
				t.Run("conflict", b.conflictsAndReadOnlyErrorsAreRetriable)
				t.Run("statement-timeout", b.onlyTheFirstStatementTimeoutIsRetriable)
				t.Run("lost-connection", b.lostConnectionIsRetriable)
				t.Run("constraint", b.constraintViolationIsTheRecordsFault)
				if kind == dbtest.Postgres {
					t.Run("deferred", b.errorAtCommitKeepsItsClass)
					t.Run("ignored", b.ignoredErrorFailsTheCall)
				}
				t.Run("probe", b.probeThatMeetsItsOwnRowExposesAPoisonRecord)
				t.Run("commit", b.functionThatCommitsIsInvalid)
			})
		}
	}
}

// pick returns the text for the database's dialect.
func (b biller) pick(onPostgres, onMySQL string) string {
	if b.Kind == dbtest.Postgres {
		return onPostgres
	}
	return onMySQL
}

// call returns the error of a new handler for a new record, which must not succeed.
func (b biller) call(t *testing.T, handle func(context.Context, billingTx) error) error {
	h := inbox.Handler(b.box, b.begin, func(ctx context.Context, tx billingTx, _ *kgo.Record) error { return handle(ctx, tx) })
	_, err := txnlooptest.Call(t.Context(), h, &kgo.Record{Topic: "other", Value: []byte(t.Name())})
	require.Error(t, err)
	return err
}

// errorOfBill calls a function that runs the statements, saves a bill and wraps the error.
func (b biller) errorOfBill(t *testing.T, customer string, statements ...string) error {
	return b.call(t, func(ctx context.Context, tx billingTx) error {
		for _, statement := range statements {
			_, _ = tx.ExecContext(ctx, statement)
		}
		if err := tx.saveBill(ctx, customer); err != nil {
			return fmt.Errorf("saving the bill: %w", err)
		}
		return nil
	})
}

func requireRetriable(t *testing.T, want bool, err error, text string) {
	t.Helper()
	require.ErrorContains(t, err, text)
	require.Equal(t, want, txnloop.IsRetriable(err), "%v", err)
}

func (b biller) lockTimeoutIsRetriable(t *testing.T) {
	other, err := b.db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	defer other.Rollback()
	_, err = other.Exec("INSERT INTO bills (customer) VALUES ('locked')")
	require.NoError(t, err)
	err = b.errorOfBill(t, "locked", b.pick("SET LOCAL lock_timeout = 1", "SET innodb_lock_wait_timeout = 0"))
	requireRetriable(t, true, err, b.pick("lock timeout", "Lock wait timeout"))
}

func (b biller) conflictsAndReadOnlyErrorsAreRetriable(t *testing.T) {
	for _, code := range []string{b.pick("40P01", "1213"), b.pick("40001", "1020"), b.pick("25006", "1792")} {
		requireRetriable(t, true, b.errorOfBill(t, code), "injected")
	}
}

func (b biller) onlyTheFirstStatementTimeoutIsRetriable(t *testing.T) {
	h := inbox.Handler(b.box, b.begin, func(ctx context.Context, tx billingTx, _ *kgo.Record) error {
		return tx.saveBill(ctx, b.pick("57014", "3024"))
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour) // a retry derives its lock timeout from the deadline
	defer cancel()
	_, err := txnlooptest.Call(ctx, h, &kgo.Record{Topic: "other"})
	requireRetriable(t, true, err, "injected")
	_, err = txnlooptest.Call(ctx, h, &kgo.Record{Topic: "other"})
	requireRetriable(t, false, err, "injected")
}

func (b biller) lostConnectionIsRetriable(t *testing.T) {
	err := b.errorOfBill(t, "lost", b.pick("SELECT pg_terminate_backend(pg_backend_pid())", "KILL CONNECTION connection_id()"))
	requireRetriable(t, true, err, "saving the bill")
}

func (b biller) constraintViolationIsTheRecordsFault(t *testing.T) {
	exec(t, b.db, "INSERT INTO bills (customer) VALUES ('taken')")
	requireRetriable(t, false, b.errorOfBill(t, "taken"), "uplicate")
}

func (b biller) errorAtCommitKeepsItsClass(t *testing.T) {
	requireRetriable(t, false, b.errorOfBill(t, "23503 at commit"), "inbox: commit")
	requireRetriable(t, true, b.errorOfBill(t, "40001 at commit"), "inbox: commit")
}

// PostgreSQL responds to COMMIT with a rollback then, so a successful call would lose the record.
func (b biller) ignoredErrorFailsTheCall(t *testing.T) {
	requireRetriable(t, false, b.call(t, func(ctx context.Context, tx billingTx) error {
		_ = tx.saveBill(ctx, "23505")
		return nil
	}), "inbox: commit")
}

func (b biller) functionThatCommitsIsInvalid(t *testing.T) {
	require.ErrorIs(t, b.call(t, func(_ context.Context, tx billingTx) error { return tx.Commit() }), inbox.ErrInvalid)
}

// The only record with which the loop can probe has taken effect before, so it fails with a duplicate key.
func (b biller) probeThatMeetsItsOwnRowExposesAPoisonRecord(t *testing.T) {
	h := inbox.Handler(b.box, b.begin, func(ctx context.Context, tx billingTx, r *kgo.Record) error {
		if string(r.Value) == "poison" {
			return errors.New("bad order")
		}
		return tx.saveBill(ctx, string(r.Value))
	})
	cluster, nc := newCluster(t)
	client, err := kgo.NewClient(cluster.Opts()...)
	require.NoError(t, err)
	defer client.Close()
	poison, billed := &kgo.Record{Topic: "orders", Value: []byte("poison")}, &kgo.Record{Topic: "orders", Value: []byte("billed")}
	require.NoError(t, client.ProduceSync(t.Context(), poison, billed).FirstErr())
	_, err = txnlooptest.Call(t.Context(), h, billed)
	require.NoError(t, err)

	source := txnloop.ConsumerGroup("billing", []string{"orders"}, kgo.FetchMaxWait(200*time.Millisecond))
	loop, err := txnloop.New(nc, source, h, txnloop.DeadLetters("bills"), txnloop.RetryFor(0))
	require.NoError(t, err)
	start(t, loop.Run)
	snippets.AwaitValues(t, cluster, "bills", "poison")
}

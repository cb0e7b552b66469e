package plantest_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
)

// Without statistics, SQLite's plans do not depend on the size of the table.
func TestSQLiteUsesItsIndexes(t *testing.T) {
	d := dbtest.New(t, dbtest.SQLite)
	db, box := d.Open(t), outbox.New(outbox.SQLite)
	require.NoError(t, box.Migrate(t.Context(), db))
	_, err := db.ExecContext(t.Context(), addFailed+`; INSERT INTO outbox (nonce, key_hash, topic, partition) VALUES (1, 1, 'orders', 0)`)
	require.NoError(t, err)

	e := &explainer{driver: db.Driver(), dsn: d.DSN}
	explained := sql.OpenDB(e)
	defer explained.Close()
	defer startRelay(t, box, explained)()
	require.Eventually(t, func() bool { return e.planOf("DELETE FROM") != "" }, 2*time.Minute, 5*time.Millisecond)

	assert.Contains(t, e.planOf("DELETE FROM"), "SEARCH outbox USING INTEGER PRIMARY KEY")
	assert.Contains(t, e.planOf("SELECT coalesce"), "SEARCH outbox USING INTEGER PRIMARY KEY")
	assert.NotRegexp(t, "TEMP B-TREE|SCAN outbox", e.planOf("SELECT coalesce"))
}

// explainer is a connector that stores the plan of each statement.
type explainer struct {
	driver driver.Driver
	dsn    string
	plans  sync.Map // by statement
}

func (e *explainer) Driver() driver.Driver { return e.driver }

func (e *explainer) Connect(context.Context) (driver.Conn, error) {
	conn, err := e.driver.Open(e.dsn)
	return explainingConn{conn, e}, err
}

// planOf returns the plans of the statements that contain a text.
func (e *explainer) planOf(text string) string {
	var plans []string
	for statement, plan := range e.plans.Range {
		if strings.Contains(statement.(string), text) {
			plans = append(plans, plan.(string))
		}
	}
	return strings.Join(plans, "\n")
}

// explainingConn has only the methods of driver.Conn, so that each statement passes through Prepare.
type explainingConn struct {
	driver.Conn
	*explainer
}

func (c explainingConn) Prepare(statement string) (driver.Stmt, error) {
	args := make([]driver.NamedValue, strings.Count(statement, "?"))
	for i := range args {
		args[i].Ordinal = i + 1
	}
	rows, err := c.Conn.(driver.QueryerContext).QueryContext(context.Background(), "EXPLAIN QUERY PLAN "+statement, args)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	var steps []string
	for row := make([]driver.Value, len(rows.Columns())); ; {
		if err := rows.Next(row); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, err
		}
		steps = append(steps, row[len(row)-1].(string))
	}
	c.plans.Store(statement, strings.Join(steps, "\n"))
	return c.Conn.Prepare(statement)
}

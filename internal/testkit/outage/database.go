package outage

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"net"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// Database opens a database that is unreachable for d, beginning with the first statement that contains text.
func Database(t *testing.T, drv driver.Driver, dsn, text string, d time.Duration) *sql.DB {
	c := &connector{driver: drv, dsn: dsn, trigger: text, duration: d}
	db := sql.OpenDB(c)
	t.Cleanup(func() {
		assert.NoError(t, db.Close())
		c.mu.Lock()
		defer c.mu.Unlock()
		assert.NotZero(t, c.backAt, "no statement contained %q", text)
	})
	return db
}

type connector struct {
	driver   driver.Driver
	dsn      string
	trigger  string
	duration time.Duration

	mu     sync.Mutex
	backAt time.Time // zero until the outage begins
}

func (c *connector) Driver() driver.Driver { return c.driver }

func (c *connector) Connect(context.Context) (driver.Conn, error) {
	if c.isDown() {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	inner, err := c.driver.Open(c.dsn)
	if err != nil {
		return nil, err
	}
	return conn{inner, c}, nil
}

func (c *connector) isDown() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Now().Before(c.backAt)
}

func (c *connector) beginOutageOnce() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.backAt.IsZero() {
		c.backAt = time.Now().Add(c.duration)
	}
}

// conn hides the driver's ExecContext and QueryContext, so that every statement goes through Prepare.
type conn struct {
	driver.Conn
	connector *connector
}

func (c conn) Prepare(statement string) (driver.Stmt, error) {
	if strings.Contains(statement, c.connector.trigger) {
		c.connector.beginOutageOnce()
	}
	if c.connector.isDown() {
		return nil, driver.ErrBadConn
	}
	return c.Conn.Prepare(statement)
}

func (c conn) BeginTx(ctx context.Context, opts driver.TxOptions) (driver.Tx, error) {
	if c.connector.isDown() {
		return nil, driver.ErrBadConn
	}
	return c.Conn.(driver.ConnBeginTx).BeginTx(ctx, opts)
}

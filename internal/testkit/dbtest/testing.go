package dbtest

import (
	"context"
	"database/sql"
	"errors"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/ktxn/ktxn/internal/testkit/tier"
)

const startTimeout = 2 * time.Minute

// Kinds returns the databases to test on. MySQL is among them only if it is installed, since Debian has no
// package for it.
func Kinds() []Kind {
	if _, err := find(MySQL); err == nil {
		return []Kind{Postgres, MariaDB, MySQL, SQLite}
	}
	return []Kind{Postgres, MariaDB, SQLite}
}

// Each runs a subtest with a new database of each of the Kinds.
func Each(t *testing.T, test func(t *testing.T, d Database)) {
	for _, k := range Kinds() {
		t.Run(string(k), func(t *testing.T) { test(t, New(t, k)) })
	}
}

var shared = struct {
	sync.Mutex
	servers map[Kind]*Server
}{servers: make(map[Kind]*Server)}

// New creates a database on a server that the package's tests share, and [Main] ends. It skips the test if its tier
// has no servers. If the server is not installed, it skips the test too, or fails it if the environment variable CI is set.
func New(tb testing.TB, k Kind) Database {
	tb.Helper()
	if k != SQLite {
		tier.NeedsSharedServer(tb)
	}
	shared.Lock()
	defer shared.Unlock()
	if shared.servers[k] == nil {
		shared.servers[k] = start(tb, k)
	}
	d, err := shared.servers[k].Create(tb.Context())
	if err != nil {
		tb.Fatal(err)
	}
	return d
}

// Own starts a server for a test that kills it. It skips the test if its tier lets no test start a server of its own,
// and treats a server that is not installed as [New] does.
func Own(tb testing.TB, k Kind) *Server {
	tb.Helper()
	if k != SQLite {
		tier.NeedsOwnServer(tb)
	}
	s := start(tb, k)
	tb.Cleanup(s.Close)
	return s
}

func start(tb testing.TB, k Kind) *Server {
	tb.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	s, err := Start(ctx, k)
	if errors.As(err, new(*MissingError)) && os.Getenv("CI") == "" {
		tb.Skip(err)
	}
	if err != nil {
		tb.Fatal(err)
	}
	return s
}

// Open returns a pool that is closed when the test ends.
func (d Database) Open(tb testing.TB) *sql.DB {
	tb.Helper()
	db, err := sql.Open(d.Driver(), d.DSN)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { db.Close() })
	return db
}

// Main wraps a package's tests, and ends the shared servers after them:
//
//	func TestMain(m *testing.M) { goleak.VerifyTestMain(dbtest.Main(kafkatest.Main(m))) }
func Main(m interface{ Run() int }) *Suite { return &Suite{m} }

// Suite runs the tests of a package. See [Main].
type Suite struct{ m interface{ Run() int } }

// Run runs the tests, closes the shared servers and returns the exit code.
func (s *Suite) Run() int {
	defer func() {
		for _, server := range shared.servers {
			server.Close()
		}
	}()
	return s.m.Run()
}

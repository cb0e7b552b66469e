package dbtest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"
)

// Server is a database server, or for SQLite a directory. It has the product's default durability.
// Only Create is safe for concurrent use.
type Server struct {
	Kind Kind

	dir       string
	program   program
	port      int
	process   *os.Process
	exited    chan struct{}
	databases atomic.Int64
}

// Start starts a server with an empty data directory. The error may be a *MissingError.
func Start(ctx context.Context, k Kind) (_ *Server, err error) {
	s := &Server{Kind: k}
	if k.Driver() == "" {
		return nil, fmt.Errorf("dbtest: unknown database %q: use postgres, mariadb, mysql or sqlite", k)
	}
	if k != SQLite {
		if s.program, err = find(k); err != nil {
			return nil, err
		}
	}
	if s.dir, err = os.MkdirTemp("", "ktxn-db-"); err != nil {
		return nil, err
	}
	if k == SQLite {
		return s, nil
	}
	if err = s.initialize(ctx); err == nil {
		err = s.startOnFreePort(ctx)
	}
	if err == nil && k == MariaDB {
		// It cannot recover from a kill until it has flushed the files that its first start has created.
		s.shutDown(ctx)
		err = s.Restart(ctx)
	}
	if err != nil {
		s.Close()
		return nil, fmt.Errorf("dbtest: starting %s: %w", k, err)
	}
	return s, nil
}

func (s *Server) startOnFreePort(ctx context.Context) (err error) {
	for range 3 { // another process may take the port first
		s.port = freePort()
		if err = s.Restart(ctx); !errors.Is(err, errExited) {
			break
		}
	}
	return err
}

// shutDown ends the server cleanly. PostgreSQL first waits for its clients to disconnect.
func (s *Server) shutDown(ctx context.Context) {
	_ = s.process.Signal(syscall.SIGTERM)
	select {
	case <-s.exited:
	case <-ctx.Done():
	}
}

// freePort avoids the range of outgoing connections, which could take the port of a killed server, and
// that of kafkatest.
func freePort() (port int) {
	for range 100 {
		port = 12000 + rand.IntN(8000)
		if l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port))); err == nil {
			l.Close()
			break
		}
	}
	return port
}

func (s *Server) data() string { return filepath.Join(s.dir, "data") }

func (s *Server) initialize(ctx context.Context) (err error) {
	if err := errors.Join(os.Mkdir(s.data(), 0o700), giveToServer(s.dir), giveToServer(s.data())); err != nil {
		return err
	}
	if s.program.root != "" && os.Geteuid() == 0 {
		if s.program, err = s.program.copyTo(filepath.Join(s.dir, "packages")); err != nil {
			return err
		}
	}
	var cmd *exec.Cmd
	switch s.Kind {
	case Postgres:
		cmd = s.command(ctx, filepath.Join(filepath.Dir(s.program.path), "initdb"), "-D", s.data(), "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync")
	case MySQL:
		cmd = s.command(ctx, s.program.path, "--no-defaults", "--initialize-insecure", "--datadir="+s.data())
	default: // MariaDB needs no system tables with --skip-grant-tables
		return nil
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// command returns a command that Linux kills when the thread that started it ends. Lock that thread until
// the command has exited, or another goroutine can take the thread and end it.
func (s *Server) command(ctx context.Context, path string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Dir, cmd.Env, cmd.SysProcAttr = s.dir, append(os.Environ(), s.program.env()...), serverAttr()
	return cmd
}

func (s *Server) args() []string {
	port := strconv.Itoa(s.port)
	if s.Kind == Postgres {
		return []string{"-D", s.data(), "-h", "127.0.0.1", "-p", port, "-k", "", "-N", "300", "-c", "jit=off"}
	}
	args := []string{"--no-defaults", "--datadir=" + s.data(), "--tmpdir=" + s.dir, "--socket=db.sock", "--pid-file=db.pid", "--bind-address=127.0.0.1", "--port=" + port, "--max-connections=300"}
	if s.Kind == MySQL {
		return append(args, "--mysqlx=OFF")
	}
	return append(args, "--skip-grant-tables")
}

var errExited = errors.New("the server has exited")

// Restart kills the server if it is running, starts it on the same port, and waits until it accepts queries.
func (s *Server) Restart(ctx context.Context) error {
	if s.Kind == SQLite {
		return nil
	}
	s.Kill()
	log, err := os.Create(filepath.Join(s.dir, "log"))
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := s.command(context.Background(), s.program.path, s.args()...)
	cmd.Stdout, cmd.Stderr = log, log
	started, exited := make(chan error), make(chan struct{})
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		defer close(exited)
		err := cmd.Start()
		if started <- err; err == nil {
			_ = cmd.Wait()
		}
	}()
	if err := <-started; err != nil {
		return err
	}
	s.process, s.exited = cmd.Process, exited
	for {
		err := s.exec(ctx, "SELECT 1")
		if err == nil {
			return nil
		}
		select {
		case <-time.After(50 * time.Millisecond):
			continue
		case <-exited:
			err = errExited
		case <-ctx.Done():
		}
		text, _ := os.ReadFile(log.Name())
		return fmt.Errorf("%w; its log ends with:\n%s", err, text[max(0, len(text)-2000):])
	}
}

// Kill ends the server without a checkpoint, so that it must recover at its next start.
func (s *Server) Kill() {
	if s.process != nil {
		_ = s.process.Signal(crashSignal(s.Kind)) // it may have exited
		<-s.exited
		s.process = nil
	}
}

// Close kills the server and deletes its data.
func (s *Server) Close() {
	s.Kill()
	_ = os.RemoveAll(s.dir)
}

// Pid returns the ID of the server's main process, or 0.
func (s *Server) Pid() int {
	if s.process == nil {
		return 0
	}
	return s.process.Pid
}

func (s *Server) dsn(database string) string {
	switch s.Kind {
	case Postgres:
		return fmt.Sprintf("postgres://postgres@127.0.0.1:%d/%s?sslmode=disable", s.port, database)
	case SQLite:
		return "file:" + filepath.Join(s.dir, database+".db") + "?_pragma=busy_timeout(10000)&_pragma=journal_mode(WAL)&_txlock=immediate"
	}
	return fmt.Sprintf("root@tcp(127.0.0.1:%d)/%s", s.port, database)
}

func (s *Server) exec(ctx context.Context, statement string) error {
	db, err := sql.Open(s.Kind.Driver(), s.dsn(""))
	if err != nil {
		return err
	}
	defer db.Close()
	_, err = db.ExecContext(ctx, statement)
	return err
}

func (s *Server) query(ctx context.Context, query string, result any) error {
	db, err := sql.Open(s.Kind.Driver(), s.dsn(""))
	if err != nil {
		return err
	}
	defer db.Close()
	return db.QueryRowContext(ctx, query).Scan(result)
}

// Database is an empty database of a server.
type Database struct {
	Kind
	Name, DSN string
}

// Create creates a database.
func (s *Server) Create(ctx context.Context) (Database, error) {
	name := "db" + strconv.FormatInt(s.databases.Add(1), 10)
	d := Database{s.Kind, name, s.dsn(name)}
	if s.Kind != SQLite {
		return d, s.exec(ctx, "CREATE DATABASE "+name)
	}
	// Switching to WAL ignores the busy timeout, so it must not be left to concurrent connections.
	db, err := sql.Open(s.Kind.Driver(), d.DSN)
	if err != nil {
		return d, err
	}
	defer db.Close()
	return d, db.PingContext(ctx)
}

// crashSignal is SIGQUIT for PostgreSQL, whose other processes would outlive a SIGKILL.
func crashSignal(k Kind) os.Signal {
	if k == Postgres {
		return syscall.SIGQUIT
	}
	return os.Kill
}

package dbtest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// Replica is an asynchronous streaming replica of a PostgreSQL server. A failover that loses commits is
// Disconnect, some writes, Promote and ReplacePrimary. It is not safe for concurrent use.
type Replica struct{ primary, standby *Server }

// StartReplica restarts the server, because it copies the data directory while that is shut down.
// pg_basebackup is not in the server's package.
func (s *Server) StartReplica(ctx context.Context) (*Replica, error) {
	if s.Kind != Postgres {
		return nil, fmt.Errorf("dbtest: a replica needs postgres, not %s", s.Kind)
	}
	dir, err := os.MkdirTemp("", "ktxn-db-")
	if err != nil {
		return nil, err
	}
	r := &Replica{s, &Server{Kind: Postgres, dir: dir, program: s.program}}
	if err := r.start(ctx); err != nil {
		r.Close()
		return nil, fmt.Errorf("dbtest: starting a replica: %w", err)
	}
	return r, nil
}

func (r *Replica) start(ctx context.Context) error {
	// The copy inherits these. The last two let it follow a primary that is restarted.
	for _, setting := range []string{"primary_conninfo = '" + r.primary.dsn("") + "'", "wal_keep_size = '1GB'", "wal_retrieve_retry_interval = '100ms'"} {
		if err := r.primary.exec(ctx, "ALTER SYSTEM SET "+setting); err != nil {
			return err
		}
	}
	r.primary.shutDown(ctx)
	if out, err := exec.CommandContext(ctx, "cp", "-a", r.primary.data(), r.standby.data()).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	signal := filepath.Join(r.standby.data(), "standby.signal")
	if err := errors.Join(os.WriteFile(signal, nil, 0o600), giveToServer(signal), giveToServer(r.standby.dir), r.primary.Restart(ctx)); err != nil {
		return err
	}
	return r.standby.startOnFreePort(ctx)
}

// Disconnect waits until the replica has all that is committed, and stops the streaming. The replica lacks
// whatever is committed after Disconnect has returned.
func (r *Replica) Disconnect(ctx context.Context) error {
	var lsn string
	if err := r.primary.query(ctx, "SELECT pg_current_wal_flush_lsn()::text", &lsn); err != nil {
		return err
	}
	if err := r.await(ctx, "pg_last_wal_receive_lsn() >= '"+lsn+"'"); err != nil {
		return err
	}
	if err := errors.Join(r.standby.exec(ctx, "ALTER SYSTEM SET primary_conninfo = ''"), r.standby.exec(ctx, "SELECT pg_reload_conf()")); err != nil {
		return err
	}
	return r.await(ctx, "NOT EXISTS (SELECT FROM pg_stat_wal_receiver)")
}

// Promote kills the primary and promotes the replica. It returns d at the replica's own address, where the
// caller can see what has survived before any client does.
func (r *Replica) Promote(ctx context.Context, d Database) (Database, error) {
	r.primary.Kill()
	d.DSN = r.standby.dsn(d.Name)
	if err := r.standby.exec(ctx, "SELECT pg_promote(wait => false)"); err != nil {
		return d, err
	}
	return d, r.await(ctx, "NOT pg_is_in_recovery()")
}

// ReplacePrimary restarts the promoted replica at the primary's address, as if a virtual IP had moved. From
// then on, the primary's Server controls it.
func (r *Replica) ReplacePrimary(ctx context.Context) error {
	r.standby.shutDown(ctx)
	if err := errors.Join(os.RemoveAll(r.primary.data()), os.Rename(r.standby.data(), r.primary.data())); err != nil {
		return err
	}
	return r.primary.Restart(ctx)
}

// Close kills the replica and deletes its data, unless it has replaced the primary.
func (r *Replica) Close() { r.standby.Close() }

func (r *Replica) await(ctx context.Context, condition string) error {
	for {
		var holds sql.NullBool
		if err := r.standby.query(ctx, "SELECT "+condition, &holds); err != nil || holds.Bool {
			return err
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
		}
	}
}

//go:build unix

package main

import (
	"context"
	"fmt"
	"log"
	"time"
)

const (
	// shortTimeout is a transaction timeout that each fault of a committer outlasts.
	shortTimeout = 5 * time.Second
	// minRedos is how many batches must reach the output through a Redo.
	minRedos = 20
)

// scheduleOf returns the faults of a role.
//
// With -redo, none is long: a frozen node stalls the writers too, so they would save few transactions that can time out.
// Each committer is down for most of the time instead. Saved transactions then time out while both are down, and a
// committer's next fault often comes while it is still redoing them.
func (r *run) scheduleOf(role string) schedule {
	s := usual
	if !r.forcesRedos {
		return s
	}
	s.disturbances = []disturbance{{killed, false}, {frozen, false}, {killed, false}, {cutOff, false}}
	if role == committer {
		s.pause = span{200 * time.Millisecond, shortTimeout}
		s.short = span{shortTimeout, 3 * shortTimeout}
	}
	return s
}

// recordRedos makes the store note each replacement of a saved transaction. A count from the processes' logs would miss
// those that a kill follows.
func recordRedos(ctx context.Context, path string) error {
	db, err := openStore(path)
	if err != nil {
		return err
	}
	defer db.Close()
	_, err = db.ExecContext(ctx, `CREATE TABLE redos (batch integer);
		CREATE TRIGGER record_redo AFTER UPDATE ON batches WHEN new.txn <> old.txn BEGIN
			INSERT INTO redos VALUES (new.id);
		END`)
	return err
}

// checkRedos requires that enough batches were redone, and that the store has kept no lines to write them from.
func checkRedos(ctx context.Context, path string) error {
	db, err := openStore(path)
	if err != nil {
		return err
	}
	defer db.Close()
	const query = `SELECT count(*), count(DISTINCT batch), (SELECT count(*) FROM batches WHERE lines <> '') FROM redos`
	var redos, redone, withLines int
	if err := db.QueryRowContext(ctx, query).Scan(&redos, &redone, &withLines); err != nil {
		return err
	}
	log.Printf("%d transactions of %d batches were redone", redos, redone)
	switch {
	case withLines > 0:
		return fmt.Errorf("%d batches still have their lines", withLines)
	case redone < minRedos:
		return fmt.Errorf("only %d batches were redone, and the run needs %d; raise -duration", redone, minRedos)
	}
	return nil
}

// Package sqlfault wraps a database/sql driver, so that a test can freeze or fail a chosen statement:
//
//	db, faults := sqlfault.Open(t, d.Driver(), d.DSN)
//	lost := faults.Inject(sqlfault.Fault{Match: "^COMMIT$", Action: sqlfault.FailAfter})
//	// ... the next commit takes effect, and returns an error ...
//	require.Equal(t, 1, lost.Hits())
//
// It is to a database what faultnet is to Kafka.
package sqlfault

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"regexp"
	"slices"
	"sync"
	"testing"
)

// ErrInjected is the error of a statement that a fault has failed. Its connection is closed, which rolls
// an open transaction back.
var ErrInjected = errors.New("sqlfault: the connection was lost")

// Action is what happens to a statement.
type Action uint8

// The actions. A freeze ignores the statement's context, as a stopped process does.
const (
	Pass         Action = iota // it is only counted
	FreezeBefore               // it is executed after Release
	FreezeAfter                // it is executed, and returns after Release; a query's rows are read first
	FailBefore                 // it is not executed
	FailAfter                  // it is executed, and the response is lost
	Hang                       // it is executed after Release, or fails when its context is done
)

// Forever is the Times of a Fault that matches until it is released.
const Forever = -1

// Fault says what happens to which statements.
type Fault struct {
	// Match is a regular expression for the statement's text. Empty matches all. The calls of a transaction
	// have the texts BEGIN, COMMIT and ROLLBACK.
	Match string
	// If must return true too, if it is set. It must not block or call the Injector.
	If func() bool
	// Skip lets that many matching statements pass first.
	Skip int
	// Times is how many statements are affected after that: 0 means one.
	Times  int
	Action Action
	// Err is returned instead of ErrInjected, if it is set.
	Err error
	// OnHit is called in the statement's goroutine, at the moment of the action. It may block, and inject faults.
	OnHit func()
}

// Injector holds the faults of one pool. It is safe for concurrent use.
type Injector struct {
	mu     sync.Mutex
	faults []*Injection
}

// Open returns a pool. When the test ends, its faults are released and it is closed.
func Open(tb testing.TB, driverName, dsn string) (*sql.DB, *Injector) {
	tb.Helper()
	plain, err := sql.Open(driverName, dsn)
	if err != nil {
		tb.Fatal(err)
	}
	defer plain.Close()
	in := new(Injector)
	db := sql.OpenDB(connector{plain.Driver(), dsn, in})
	tb.Cleanup(func() {
		in.ReleaseAll()
		db.Close()
	})
	return db, in
}

// Inject activates a fault. If several match a statement, the first that was injected applies.
func (in *Injector) Inject(f Fault) *Injection {
	i := &Injection{fault: f, pattern: regexp.MustCompile(f.Match), in: in, hit: make(chan struct{}), released: make(chan struct{})}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.faults = append(in.faults, i)
	return i
}

// ReleaseAll releases every fault.
func (in *Injector) ReleaseAll() {
	in.mu.Lock()
	defer in.mu.Unlock()
	for _, i := range in.faults {
		close(i.released)
	}
	in.faults = nil
}

func (in *Injector) match(statement string) *Injection {
	in.mu.Lock()
	defer in.mu.Unlock()
	for _, i := range in.faults {
		f := i.fault
		if !i.pattern.MatchString(statement) || f.If != nil && !f.If() {
			continue
		}
		if i.matches++; i.matches > f.Skip && (f.Times == Forever || i.matches <= f.Skip+max(1, f.Times)) {
			return i
		}
	}
	return nil
}

// Injection is an active fault.
type Injection struct {
	fault         Fault
	pattern       *regexp.Regexp
	in            *Injector
	hit, released chan struct{}
	matches, hits int // guarded by in.mu
}

// Hits returns how many statements have reached the fault's action. A test must check it.
func (i *Injection) Hits() int {
	i.in.mu.Lock()
	defer i.in.mu.Unlock()
	return i.hits
}

// Hit is closed at the first hit, after OnHit has returned.
func (i *Injection) Hit() <-chan struct{} { return i.hit }

// Release removes the fault, and lets the statements that it holds continue. It is idempotent.
func (i *Injection) Release() {
	i.in.mu.Lock()
	defer i.in.mu.Unlock()
	if at := slices.Index(i.in.faults, i); at >= 0 {
		i.in.faults = slices.Delete(i.in.faults, at, at+1)
		close(i.released)
	}
}

func (i *Injection) actsAfter() bool {
	return i != nil && (i.fault.Action == FreezeAfter || i.fault.Action == FailAfter)
}

func (i *Injection) act(ctx context.Context) error {
	if i.fault.OnHit != nil {
		i.fault.OnHit()
	}
	i.in.mu.Lock()
	if i.hits++; i.hits == 1 {
		close(i.hit)
	}
	i.in.mu.Unlock()
	switch i.fault.Action {
	case FreezeBefore, FreezeAfter:
		<-i.released
	case FailBefore, FailAfter:
		return cmp.Or(i.fault.Err, ErrInjected)
	case Hang:
		select {
		case <-i.released:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

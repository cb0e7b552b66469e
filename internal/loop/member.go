package loop

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/link"
	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// Source is a group that gives out records of type R.
type Source[R any] interface {
	// Poll waits for new records until ctx ends. If ctx has ended before, it returns those that
	// are there.
	Poll(ctx context.Context, limit int) ([]R, error)
	// AsRead returns records as they were read, whatever the application has made of them.
	AsRead(recs []R) []*kgo.Record
	// Sort puts records into the order in which they must be processed, if there is one.
	Sort(recs []R)
	// Acknowledge has the session's transaction say that the pending records are done.
	Acknowledge(ctx context.Context, s *txnsession.Session) error
	// Settle is called if that transaction was committed, or if nobody can tell.
	Settle(v txnsession.Verdict)
	// DropLost removes from Kept what another member may have by now.
	DropLost() error
	// KeptFor returns when DropLost must be called at the latest, if there is such a time.
	KeptFor() (time.Duration, bool)
	// ReleaseAll gives the kept records back to the group.
	ReleaseAll() error
}

// Output writes the results of records, and makes them final. Only Produce may be called by
// several goroutines.
type Output[R any] interface {
	// Begin is called before the results of a batch are written. If records are pending, an error
	// means that they cannot be committed.
	Begin(ctx context.Context) error
	// Produce writes a record.
	Produce(ctx context.Context, r *kgo.Record, promise func(*kgo.Record, error))
	// Settle accepts records, and writes the dead letters of others or rejects them: at once, or
	// with the next commit.
	Settle(ctx context.Context, accept []R, reject []Rejection[R]) error
	// Commit makes the pending records final.
	Commit(ctx context.Context) error
	// Abort undoes what is pending, and returns its records.
	Abort() []R
	// UndoBatch undoes what was written since Begin. If that undoes earlier batches too, it returns
	// their records.
	UndoBatch() []R
	// Close aborts what is not committed.
	Close()
}

// Worker calls the application, and decides what its errors mean. An error of a method ends the
// member.
type Worker[R any] interface {
	// Next returns the batch to process: kept records, or new ones from [Member.Poll]. It may be
	// empty.
	Next() (Batch[R], error)
	// Process leaves each record of the batch settled or kept.
	Process(b Batch[R]) error
	// BeforeCommit reports whether the pending records may be committed.
	BeforeCommit() (ok bool, err error)
	// OutputRefused is called if results of the pending records could not be written. It reports
	// whether it has dealt with the records. Otherwise they are kept.
	OutputRefused(cause error) (dealt bool, err error)
	// Committed is told of a committed transaction, and how long the commit took.
	Committed(p Pending[R], took time.Duration)
	// Failed is told of each failure, from any goroutine.
	Failed(f Failure)
	// WrapError returns the error with which the member ends.
	WrapError(op string, err error) error
}

// Config is the configuration of a member.
type Config struct {
	Client *netclient.Client
	// Name and Number identify the member in dead letters, and Keyvals in the log.
	Name    string
	Number  int
	Keyvals []any
	// Kind is what the log calls the member, such as "a share sink".
	Kind string

	DeadLetterTopic string
	StopTimeout     time.Duration
	MaxBackoff      time.Duration
	// ReplaceSessions is set if the group decides who does the work, and not the transactional
	// id. A session that is fenced or has failed is then replaced. Otherwise it ends the member.
	ReplaceSessions bool
}

// Member is one member of a group. It is not safe for concurrent use.
type Member[R any] struct {
	Config
	Contexts

	Source Source[R]
	Output Output[R]
	Worker Worker[R]

	Pending Pending[R]
	Kept    []Batch[R]
	Work    Streak // of all failures but those of Poll

	tc    *transport.Client
	polls Streak
}

// NewMember returns a member that works until stop ends. Set its Source, Output and Worker, and call
// EndContexts in the end.
func NewMember[R any](stop context.Context, cfg Config) *Member[R] {
	return &Member[R]{Config: cfg, Contexts: newContexts(stop, cfg.StopTimeout), tc: link.Transport(cfg.Client)}
}

// Run works until the member is to stop, or fails for good. Then it commits what is pending, and
// gives the rest back.
func (m *Member[R]) Run() error {
	m.Work.succeeded()
	var err error
	for err == nil && m.Ctx.Err() == nil {
		err = m.step()
	}
	if err == nil {
		err = m.Commit()
	}
	m.stop()
	m.Abort(errEnded)
	return errors.Join(err, m.Source.ReleaseAll())
}

// errEnded is why records are given back that the application has not refused.
var errEnded = errors.New("the worker ended before it was done")

func (m *Member[R]) step() error {
	if err := m.Source.DropLost(); err != nil {
		return err
	}
	b, err := m.Worker.Next()
	if err == nil && len(b.Records) > 0 {
		err = m.Worker.Process(b)
	}
	if err == nil && m.Pending.isDue() {
		err = m.Commit()
	}
	return err
}

// Until returns a context for a wait. It ends at the given time, unless that is zero, and sooner if
// the member has something else to do.
func (m *Member[R]) Until(at time.Time) (context.Context, context.CancelFunc) {
	at = Sooner(at, m.Pending.CommitAt)
	if left, ok := m.Source.KeptFor(); ok {
		at = Sooner(at, time.Now().Add(left))
	}
	if at.IsZero() {
		return m.Ctx, func() {}
	}
	return context.WithDeadline(m.Ctx, at)
}

// Sooner returns the earlier of two times, of which zero means never.
func Sooner(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// Poll is the source's, but backs off after a failure. An error ends the member.
func (m *Member[R]) Poll(ctx context.Context, limit int) ([]R, error) {
	began := time.Now()
	recs, err := m.Source.Poll(ctx, limit)
	if EndedBy(ctx, err) {
		err = nil
	}
	if err == nil || time.Since(began) > m.MaxBackoff { // long enough to say that Polls work
		m.polls.Failures = 0
		m.polls.succeeded()
	}
	if err != nil {
		err = m.retryOrEnd(&m.polls, Failure{Op: "poll", Err: err})
	}
	if err != nil {
		m.Keep(recs, err) // for ReleaseAll
		return nil, err
	}
	return recs, nil
}

package worker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"
)

// Client is the library that a worker measures. Nothing closes it: the process exits.
type Client interface {
	// Producer creates a producer and initializes its transactional ID. It is called
	// from several goroutines.
	Producer(ctx context.Context, id string) (Producer, error)
}

// Producer commits one transaction with a record for each value.
type Producer func(ctx context.Context, values [][]byte) error

// Committer is a Client that can commit the transactions of other processes.
type Committer interface {
	// Load parses the lines of [Job.Prepared]. Only the function that it returns is timed.
	Load(lines []string) (commit func(context.Context) error, err error)
}

// Copier is a Client that can copy a topic exactly once.
type Copier interface {
	// Copy copies [Job.Input] as the only member of a new group and reports to m. When ctx is
	// done, it finishes its transactions and returns nil.
	Copy(ctx context.Context, group string, m *Meter) error
}

// Sharer is a Client that can copy a topic in a share group.
type Sharer interface {
	// Member creates a member of the group. The function that it returns commits one
	// transaction, and returns the number of its records.
	Member(ctx context.Context, group, id string) (func(context.Context) (int, error), error)
}

// Biller is a Client that can hand the transactions of a share group to a committer.
type Biller interface {
	// Bill is like [Copier.Copy] in a new share group. It reports each run of the committer to m as one commit.
	Bill(ctx context.Context, group string, m *Meter) error
}

// Drainer is a Client that can copy a backlog as one of several members of a share group.
type Drainer interface {
	// Drain is like [Copier.Copy] for one member of job.Group. The member has connections of its own, as a
	// process would have. Its transactional IDs start with id, unless the client chooses them.
	Drain(ctx context.Context, job Job, id string, m *Meter) error
}

// Main is the main function of a worker. It calls connect once, with the first job.
func Main(connect func(Job) (Client, error)) {
	if err := Serve(context.Background(), os.Stdin, os.Stdout, connect); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// Serve runs the jobs read from in until EOF or until a job fails.
func Serve(ctx context.Context, in io.Reader, out io.Writer, connect func(Job) (Client, error)) error {
	w := worker{connect: connect, byID: make(map[string]Producer)}
	defer w.stopLoop() //nolint:errcheck // its jobs have been reported
	jobs, samples := json.NewDecoder(in), json.NewEncoder(out)
	for {
		var job Job
		if err := jobs.Decode(&job); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("read a job: %w", err)
		}
		sample, err := w.do(ctx, job)
		if err != nil {
			return err
		}
		if err := samples.Encode(sample); err != nil {
			return err
		}
	}
}

// worker holds the state that persists between jobs.
type worker struct {
	connect   func(Job) (Client, error)
	client    Client
	producers []Producer
	byID      map[string]Producer // for Transact
	members   []func(context.Context) (int, error)
	loop      *loop // nil if none runs
	groups    int   // started so far
	values    values
	baseline  int // live bytes before there was a client

	writeOrder OrderWriter  // nil before the first Publish job
	orders     atomic.Int64 // begun so far
}

func (w *worker) do(ctx context.Context, job Job) (_ Sample, err error) {
	if w.client == nil {
		if w.values, err = readValues(job); err != nil {
			return Sample{}, err
		}
		w.baseline = liveBytes()
		if job.Kind == Start {
			return w.start(ctx, job) // connects in its timed part
		}
		if w.client, err = w.connect(job); err != nil {
			return Sample{}, err
		}
	}
	switch job.Kind {
	case Produce:
		return w.produce(ctx, job)
	case Transact:
		return w.transact(ctx, job)
	case Publish:
		return w.publish(ctx, job)
	case Commit:
		return w.commit(ctx, job)
	case Idle:
		return w.idle(ctx, job)
	case Copy, Count, Bill, Drain:
		return w.copy(ctx, job)
	case Fill:
		return w.fill(ctx, job)
	case Restore:
		return w.restore(ctx, job)
	case Hold:
		return w.hold(job)
	case Follow:
		return Sample{}, w.follow(ctx, job)
	case Report:
		return w.report()
	case Share:
		return w.share(ctx, job)
	case Start:
		return Sample{}, errors.New("a start must be the first job of its process")
	default:
		return Sample{}, fmt.Errorf("unknown kind of job %q", job.Kind)
	}
}

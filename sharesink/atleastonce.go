package sharesink

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/sharesource"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
)

// atLeastOnce is the member.Destination that writes output outside of transactions, and acknowledges its
// input afterward.
type atLeastOnce struct {
	source       *sharesource.Source
	producer     *patientProducer
	log          kgo.Logger
	deadLettered deadLetterSet

	mu           sync.Mutex // guards the fields below, and those of writes
	writes       *writes
	pendingSince time.Time // when the first Put of the current commit began, or that of the last commit
	isPending    bool      // a Put has begun since the last commit
}

// writes tracks the records that were produced since the last Abort.
type writes struct {
	inFlight int           // how many records have no result yet
	err      error         // the first error of a record since the last Flush or beginPut
	idle     chan struct{} // gets a value when inFlight drops to 0, unless it has one
}

func newWrites() *writes { return &writes{idle: make(chan struct{}, 1)} }

func newAtLeastOnce(nc *netclient.Client, maxBuffered int64, source *sharesource.Source, log kgo.Logger) (*atLeastOnce, error) {
	// The module's producer needs a session, hence a kgo client: with the settings and hooks of the
	// netclient. The hooks do not see its creation, since they may allow only one client.
	hooks := kgo.WithHooks(door.Of(nc).EventHooks()...)
	cl, err := kgo.NewClient(append(door.Of(nc).Settings(), kgo.ProducerLinger(0), hooks)...)
	if err != nil {
		return nil, err
	}
	producer := newPatientProducer(cl, maxBuffered, log, source.Group())
	return &atLeastOnce{source: source, producer: producer, log: log, writes: newWrites()}, nil
}

func (*atLeastOnce) Begin(context.Context) error { return nil }

// beginPut starts the age of a commit if this Put is its first. It always forgets the error of what the task has
// produced between two Puts, since the next batch must not be put again because of that.
func (a *atLeastOnce) beginPut(now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.writes.err = nil
	if !a.isPending {
		a.pendingSince = now
		a.isPending = true
	}
}

// age returns the value for [Commit.Age].
func (a *atLeastOnce) age() time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return time.Since(a.pendingSince)
}

// Produce writes a record, and counts it so that Flush can wait for its result.
func (a *atLeastOnce) Produce(ctx context.Context, rec *kgo.Record, promise func(*kgo.Record, error)) {
	a.mu.Lock()
	writes := a.writes
	writes.inFlight++
	a.mu.Unlock()
	a.producer.produce(ctx, rec, func(rec *kgo.Record, err error) {
		if promise != nil {
			promise(rec, err)
		}
		a.mu.Lock()
		defer a.mu.Unlock()
		writes.inFlight--
		if err != nil && writes.err == nil {
			writes.err = &member.OutputError{Topic: rec.Topic, Err: transport.DeniedProduce(err, rec.Topic)}
		}
		if writes.inFlight == 0 {
			select {
			case writes.idle <- struct{}{}:
			default:
			}
		}
	})
}

var errUnacknowledged = errors.New("the brokers have not acknowledged them; check the leaders and in-sync replicas of the output and dead-letter topics")

// Flush waits until all records are written, and returns the first failure. It logs a long wait, because
// kgo retries forever and no promise tells of it.
func (a *atLeastOnce) Flush(ctx context.Context) error {
	waiting := transport.NewWaitLog(a.log, "records to be written")
	for {
		a.mu.Lock()
		writes := a.writes
		inFlight := writes.inFlight
		if inFlight == 0 {
			err := writes.err
			writes.err = nil
			a.mu.Unlock()
			waiting.Over()
			return err
		}
		a.mu.Unlock()
		select {
		case <-writes.idle:
		case <-time.After(transport.LongWait):
			waiting.Failed(errUnacknowledged, "group", a.source.Group(), "records", inFlight)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// Reject acknowledges each record whose dead letter is written, even if others are not: one broker may
// accept its dead letters while another rejects them.
func (a *atLeastOnce) Reject(ctx context.Context, recs []*shareconsumer.Record, letters []*kgo.Record) error {
	if letters == nil {
		a.source.Finish(a.source.AckOfRejected(), a.source.Finishable(recs))
		return nil
	}
	var written []*shareconsumer.Record // guarded by a.mu, since promises still run if ctx is done
	for i, letter := range letters {
		a.Produce(ctx, letter, func(_ *kgo.Record, err error) {
			if err == nil {
				a.mu.Lock()
				defer a.mu.Unlock()
				written = append(written, recs[i])
			}
		})
	}
	err := a.Flush(ctx)
	a.mu.Lock()
	done := slices.Clone(written)
	a.mu.Unlock()
	done = a.source.Finishable(done) // a lock may have expired before its dead letter was written
	a.deadLettered.add(done)
	a.source.Finish(a.source.AckOfRejected(), done)
	if err != nil {
		return &member.DeadLetterError{Err: err}
	}
	return nil
}

// Commit sends the acknowledgements and waits for their results, which onAcks reports.
func (a *atLeastOnce) Commit(ctx context.Context, commit scheduler.Commit[*shareconsumer.Record]) (scheduler.Outcome, error) {
	a.mu.Lock()
	if !a.isPending && len(commit.Calls) > 0 { // records that were replayed for another group get no Put
		a.pendingSince = commit.Calls[0].Began
	}
	a.mu.Unlock()
	for _, c := range commit.Calls {
		a.source.Finish(kgo.AckAccept, c.Accepted)
	}
	err := a.source.FlushAcks(ctx)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.isPending = false
	if err != nil {
		return scheduler.Aborted, err
	}
	return scheduler.Succeeded, nil
}

// Abort cannot take back what is written. It drops what is still in flight, whose failure would
// otherwise count against the next batch.
func (a *atLeastOnce) Abort(context.Context) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.writes = newWrites()
	return nil
}

package aging

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

// operate runs a process. If that fails because its input has waited too long for the changelog's retention, operate
// does what docs/runbooks.md advises: it starts one that accepts the loss. That one finishes the input that has waited.
func (t *table) operate(ctx context.Context, work func(context.Context) error) error {
	const acceptsLoss = true
	err := t.runProcess(ctx, !acceptsLoss, work)
	reportsLoss := errors.Is(err, state.ErrMismatch) && strings.Contains(err.Error(), "may have been written before they expired")
	isLossPossible := t.cleanup.retention > 0 && t.history.longestWait() > t.cleanup.retention-t.expiry
	if !reportsLoss || !isLossPossible {
		return err
	}
	t.r.cfg.Log("table %s accepts that retention has deleted values", t.name)
	t.count(func(report *TableReport) { report.AcceptedLosses++ })
	return t.runProcess(ctx, acceptsLoss, func(ctx context.Context) error {
		if err := work(ctx); err != nil {
			return err
		}
		return t.history.awaitSettled(ctx, t.history.lastIssued())
	})
}

// runProcess starts the table's loop with a new client, as a new process would. It calls work once the loop has
// committed a record, and then stops the loop.
func (t *table) runProcess(ctx context.Context, acceptsLoss bool, work func(context.Context) error) error {
	t.processes++
	values := t.values(acceptsLoss)
	nc, err := netclient.New(t.r.cluster.Opts()...)
	if err != nil {
		return err
	}
	defer nc.Close()
	source := txnloop.ConsumerGroup(t.name, []string{t.input()})
	loop, err := txnloop.New(nc, source, t.handler(values, call{Process: t.processes, AcceptsLoss: acceptsLoss}), values.Opt())
	if err != nil {
		return err
	}
	err = whileRunning(ctx, loop.Run, func(ctx context.Context) error {
		// The inputs stop when the run is over, so a late process may have none to commit.
		hasCommitted := func() bool { return loop.Stats().Records > 0 || t.r.isOver() }
		if err := await(ctx, "the loop commits a record", hasCommitted); err != nil {
			return err
		}
		return work(ctx)
	})
	if err != nil {
		return fmt.Errorf("process %d: %w", t.processes, err)
	}
	return nil
}

func (t *table) values(acceptsLoss bool) *state.Table[int64] {
	var opts []state.Opt
	if t.expiry > 0 {
		opts = append(opts, state.ExpireAfter(t.expiry))
	}
	if acceptsLoss {
		opts = append(opts, state.AcceptOffsets())
	}
	return state.NewTable(t.changelog(), state.JSON[int64](), opts...)
}

// handler applies each input to the table, and writes a [call] to the output. ofProcess has the fields that all share.
func (t *table) handler(values *state.Table[int64], ofProcess call) txnloop.Handler {
	return txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, record *kgo.Record) error {
		c := ofProcess
		c.Key = string(record.Key)
		c.Sent = record.Timestamp
		err := json.Unmarshal(record.Value, &c.Input)
		if err != nil {
			return err
		}
		c.Began = time.Now()
		c.Found, err = applyInput(values, tx, record, c.Input)
		c.Ended = time.Now()
		if err != nil {
			return err
		}
		output, err := json.Marshal(c)
		if err != nil {
			return err
		}
		tx.Produce(ctx, &kgo.Record{Topic: t.output(), Value: output}, nil)
		return nil
	})
}

// applyInput returns the value that the key had before.
func applyInput(values *state.Table[int64], tx *txnloop.Tx, record *kgo.Record, in input) (int64, error) {
	found, _, err := values.Get(tx, record)
	if err != nil {
		return none, err
	}
	switch in.Op {
	case opSet:
		err = values.Set(tx, record, in.Seq)
	case opDelete:
		err = values.Delete(tx, record)
	}
	return found, err
}

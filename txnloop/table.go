package txnloop

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/keymap"
	"github.com/ktxn/ktxn/internal/loop/changelog"
	"github.com/ktxn/ktxn/internal/loop/loopcall"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/store"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/txnloop/internal/group"
)

// This file is the loop's side of a state.Table, which comes in through the door.

// TableOpt returns the option that gives a loop a table.
func (opener) TableOpt(spec *changelog.Spec) Opt {
	return opt(func(c *config) {
		if c.table != nil && c.table != spec {
			c.hasSecondTable = true
		}
		c.table = spec
	})
}

// checkTable returns why a loop cannot have its table, whatever its topics.
func (l *Loop) checkTable() error {
	switch c := &l.cfg; {
	case c.table == nil:
		return nil
	case c.table.Err != nil:
		return c.table.Err
	case c.hasSecondTable:
		return errors.New("a loop can have only one table: combine the values in a struct")
	case l.isShareGroup:
		return errors.New("a table needs a ConsumerGroup, because a share group gives the records of a key to any member")
	case c.table.Changelog == c.deadLetters, c.table.Changelog == c.defaultTopic:
		return fmt.Errorf("only the table may write to its changelog %q: choose another topic for dead letters and output", c.table.Changelog)
	}
	return nil
}

// checkTableInput returns why a table cannot be used with a consumer group's topics.
func (c *config) checkTableInput(topics []string, isRegex bool) error {
	switch {
	case c.table == nil:
		return nil
	case isRegex, len(slices.Compact(slices.Clone(topics))) > 1:
		return errors.New("a table needs exactly one input topic, and no pattern: have a loop without a table write the records to one topic first")
	case slices.Contains(topics, c.table.Changelog):
		return fmt.Errorf("the changelog %q must not be the input topic", c.table.Changelog)
	}
	return nil
}

// longestTableSpacing is the upper limit of tableSpacing. Under steady input, it leaves ten markers a second in a
// changelog's partition, or 67 MB a day.
const longestTableSpacing = 100 * time.Millisecond

// tableSpacing returns the least average time between the commits that write a partition of the changelog.
func (c *config) tableSpacing() time.Duration { return min(longestTableSpacing, c.commitEvery) }

// tableWritesPerCall returns how many bytes of values Each may write before it ends its call. The writes of three calls
// can be in memory together: one is being committed, one is written ahead, and one is running.
func (c *config) tableWritesPerCall() int64 { return c.maxBufferedBytes / 4 }

// openTable returns the member's table, or nil if the loop has none. It checks the changelog before the member joins, and
// so before it writes anything.
func (a *application[R]) openTable(src *group.Source, input string) (*changelog.Table, error) {
	ctx, l := a.contexts.Run, a.l
	if l.cfg.table == nil {
		return nil, nil //nolint:nilnil // no table is no error
	}
	cfg := changelog.Config{Topics: changelog.Topics{Spec: *l.cfg.table, Client: l.tc, Input: input}, ConfirmStart: src.ConfirmStart}
	cfg.OnAccepted = func(err error) {
		l.log(kgo.LogLevelWarn, a.number, "continuing because of AcceptOffsets; remove that option once \"ktxn check --changelog\" finds no mismatch", "err", err)
	}
	cfg.OnDeleted = func(partition int32, keys uint64) {
		l.log(kgo.LogLevelWarn, a.number, "continuing without keys that the last commit had, because the changelog's retention can have deleted them; if they had not expired, rebuild the table",
			"topic", cfg.Changelog, "partition", partition, "keys", keys)
	}
	if ctx.Value(loopcall.MadeUpGroup{}) != nil {
		cfg.AcceptsOffsets = true
		cfg.OnAccepted = func(error) {}
	}
	return changelog.NewTable(cfg), a.checkChangelog(ctx, cfg.Topics)
}

// checkChangelog checks that the changelog fits the input, and repeats the check after transient errors.
func (a *application[R]) checkChangelog(ctx context.Context, topics changelog.Topics) error {
	for failures := 1; ; failures++ {
		warning, err := topics.Check(ctx)
		if err == nil {
			if warning != "" {
				a.l.log(a.l.warnings.Level(warning), a.number, warning, "topic", topics.Changelog)
			}
			return nil
		}
		if changelog.IsFinal(err) || member.IsPermanent(err) || ctx.Err() != nil {
			return err
		}
		delay := wait.UpTo(maxBackoff).After(failures)
		a.Failed(scheduler.Failure{Op: "start", Err: err, Backoff: delay})
		wait.Sleep(ctx, delay)
	}
}

// GetValue returns the entry of r's key in the table with a changelog, or "".
func (t *inside) GetValue(table string, r *kgo.Record) (keymap.Entry, error) {
	tx := (*Tx)(t)
	tx.mu.Lock()
	defer tx.mu.Unlock()
	read, err := tx.ownRecord(table, r)
	if err != nil {
		return "", err
	}
	return tx.writes.Get(read.Partition, read.Key, func(s *store.Store) time.Time { return s.TimeOf(read, time.Now()) })
}

// SetValue copies the value of r's key. nil deletes the key.
func (t *inside) SetValue(table string, r *kgo.Record, value []byte) error {
	tx := (*Tx)(t)
	tx.mu.Lock()
	defer tx.mu.Unlock()
	read, err := tx.ownRecord(table, r)
	if err != nil {
		return err
	}
	if slices.Contains(tx.inboxCopies, r) {
		return tx.misused(errWriteInInbox)
	}
	tx.writes.Set(read.Partition, read.Key, value, time.Now(), tx.kept.records)
	return nil
}

// errWriteInInbox prevents this loss: the SQL transaction commits, and the Kafka transaction is aborted, which drops the
// value. In the repeated call, the inbox finds the record's mark and skips the function that would set the value.
var errWriteInInbox = errors.New("the inbox's function cannot change a table, because a repeated call skips it: " +
	"change the table in a handler that then calls the inbox's")

// ownRecord returns one of the call's records as it was read. With any other key, concurrent calls could lose each other's
// updates. t.mu is held.
func (t *Tx) ownRecord(table string, r *kgo.Record) (*kgo.Record, error) {
	if !t.running {
		return nil, ErrTxDone
	}
	hasOtherTable := t.outputs != nil && t.changelog() != table // without a loop, any table is accepted
	if t.writes == nil || hasOtherTable {
		return nil, t.misused(fmt.Errorf("the loop does not have the table of changelog %q: pass its Opt to txnloop.New", table))
	}
	i, ok := t.indexOf(r)
	if !ok && r != nil {
		i = t.indexByOffset(r)
		ok = i >= 0 && bytes.Equal(r.Key, t.read[i].Key)
	}
	switch {
	case !ok:
		return nil, t.misused(errors.New("the record given to the table is none of this call's: to count by another key, have a loop without a table write the records to a topic with that key"))
	case t.read[i].Key == nil:
		return nil, loopcall.ErrNoKey
	}
	return t.read[i], nil
}

// changelog returns the topic of the loop's table. It returns "" if the loop has no table, or there is no loop.
func (t *Tx) changelog() string {
	if t.writes == nil || t.outputs == nil {
		return ""
	}
	return t.outputs.cfg.table.Changelog
}

package inbox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/query"
)

// checks applies rule 12 in lastmark.go and rule 13 in floor.go to one call. Its zero value checks nothing.
type checks struct {
	audit
	partitions   map[partition]*checkedPartition // the partitions of the call's records
	usesMetadata bool                            // the last marks go into the commit metadata: see the function usesMetadata
	markedAt     time.Time                       // the time just before the current transaction inserted its marks
}

// checkedPartition is one partition of a call.
type checkedPartition struct {
	span
	progress *progress
	// expected is the last mark, which the next transaction must find, or nil. It is chosen before the transaction
	// begins. Under REPEATABLE READ, PostgreSQL would fail one that meets a mark from after its snapshot.
	expected *lastMark
}

// runChecked runs the call, unless the database and the group disagree.
func (c *call) runChecked(ctx context.Context) error {
	if c.Loop() == nil || c.IsProbe() { // there is no group, or no effect
		return c.run(ctx)
	}
	c.checks = newChecks(c)
	err := c.checks.checkFloors(ctx)
	if err == nil && c.origins != nil {
		err = c.origins.dropUnreachable(ctx, &c.checks)
	}
	for err == nil {
		runErr := c.run(ctx)
		if !errors.Is(runErr, errLastMarkMissing) {
			return runErr
		}
		err = c.checks.explainMissing(ctx)
	}
	if errors.Is(err, ErrTrimmed) || errors.Is(err, ErrDatabaseBehind) || errors.Is(err, ErrInvalid) {
		return c.Misused(fail("check", err))
	}
	return retriable("check", err)
}

// newChecks groups the call's records by partition, and looks up each partition's last mark.
func newChecks(c *call) checks {
	partitions := make(map[partition]*checkedPartition)
	for _, m := range c.marks {
		p := partitions[m.place()]
		if p == nil {
			progress := c.handler.progresses.of(c.Call, m.place())
			p = &checkedPartition{span: span{m.offset, m.offset}, progress: progress, expected: progress.last.Load()}
			partitions[m.place()] = p
		}
		p.from = min(p.from, m.offset)
		p.to = max(p.to, m.offset)
	}
	return checks{audit: audit{c.handler.box, c.handler.beginOwn, c.Loop()}, partitions: partitions, usesMetadata: usesMetadata(c.Call)}
}

// checkFloors fails if one of the call's records is below its partition's floor (rule 13). For a partition that is
// new to the handler, it first checks that the table works.
func (c *checks) checkFloors(ctx context.Context) error {
	for key, p := range c.partitions {
		if !p.progress.isTableChecked.Load() {
			if err := c.box.checkTable(ctx, c.begin, key, p.from); err != nil {
				return err
			}
			p.progress.isTableChecked.Store(true)
		}
		isAdmitted := p.progress.admit(p.span, min(c.box.keepFor, time.Second))
		if isAdmitted {
			continue
		}
		hash, err := c.floorHash(ctx, key)
		if err != nil {
			return err
		}
		if err := c.checkFloor(ctx, key, hash); err != nil {
			return err
		}
		p.progress.recordFloorCheck(p.span)
	}
	return nil
}

var errOvertaken = errors.New("another member has processed the records, and their marks are trimmed")

// checkFloor tells a group that has returned below the floor from a member that the group has left behind,
// as after a freeze. That member's call only fails, until its loop finds out that it has lost the records.
func (c *checks) checkFloor(ctx context.Context, key partition, hash floorHash) error {
	p := c.partitions[key]
	err := c.box.checkFloor(ctx, c.begin, key, p.from, hash)
	if !errors.Is(err, ErrTrimmed) {
		return err
	}
	if a := p.progress.assignment; a != nil && p.from < a.Start { // the member itself has gone back
		return err
	}
	group := loopOffsets(ctx, c.loop)
	switch {
	case group.positions[key].offset > p.from:
		return key.wrap(errOvertaken)
	case group.err != nil:
		return key.wrap(fmt.Errorf("the mark at offset %d is trimmed: %w", p.from, group.err))
	}
	return err
}

// floorHash returns the hash of a partition's floor. Without an assignment, it has to request the topic's ID.
func (c *checks) floorHash(ctx context.Context, p partition) (floorHash, error) {
	if a := c.partitions[p].progress.assignment; a != nil {
		return floorHashOf(a.TopicID), nil
	}
	topics, err := query.LookUpTopics(ctx, c.loop.Transport, []string{p.topic})
	return floorHashOf(topics[p.topic].ID), err
}

// beforeInsert returns the marks that must exist in a transaction that is about to insert the given ones. It also sets
// markedAt.
func (c *checks) beforeInsert(marks []mark) (expected []mark) {
	c.markedAt = time.Now()
	for key := range lastOfEach(marks) {
		if p := c.partitions[key]; p != nil && p.expected != nil {
			expected = append(expected, p.expected.mark)
		}
	}
	slices.SortFunc(expected, mark.compare)
	return expected
}

// recordCommit records that the current transaction has committed marks. The last one in each partition becomes the
// mark that later transactions expect, and that the commit metadata passes to the next owner.
func (c *checks) recordCommit(marks []mark) {
	for key, m := range lastOfEach(marks) {
		p := c.partitions[key]
		if p == nil {
			continue
		}
		p.expected = &lastMark{mark: m, at: c.markedAt, isInOrder: c.loop.IsInOrder}
		p.progress.last.Store(p.expected)
		if a := p.progress.assignment; a != nil && c.usesMetadata {
			a.Note(m.offset, p.expected.encode())
		}
	}
}

// lastOfEach returns the last of the marks in each partition.
func lastOfEach(marks []mark) map[partition]mark {
	last := make(map[partition]mark)
	for _, m := range marks {
		last[m.place()] = m
	}
	return last
}

// explainMissing returns ErrDatabaseBehind if an expected mark is lost. Otherwise those that are missing were
// trimmed or deleted, and the call continues without expecting any, unless its own marks were trimmed too.
func (c *checks) explainMissing(ctx context.Context) error {
	positions := make(map[partition]position)
	for key, p := range c.partitions {
		hash, err := c.floorHash(ctx, key)
		if err != nil {
			return err
		}
		if err := c.checkFloor(ctx, key, hash); err != nil {
			return err
		}
		positions[key] = position{offset: p.from, floorHash: hash, last: p.expected}
		p.expected = nil
	}
	return c.check(ctx, positions)
}

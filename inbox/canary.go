package inbox

import (
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// canary is a row that a transaction on MySQL inserts after its marks, and deletes before it commits. So
// another transaction sees it only if the function has committed the marks (rule 9 in call.go).
//
// It is a stored format: a row of the marks' table with the group, canaryTopic, partition and offset 0,
// and a random hash.
type canary struct {
	id    int64
	marks []mark // the marks that the transaction has inserted
}

const (
	canaryTopic   = `'(canary v1)'` // Kafka allows no such name
	repairTimeout = 5 * time.Second

	committedEarly = "the handler has committed its transaction, as DDL such as CREATE TABLE does implicitly " +
		"(it must neither commit nor roll back, so run DDL on another connection)"
)

// fromCanaries returns the FROM and WHERE clauses for all canaries of the group.
func (b *Box) fromCanaries() string {
	return fmt.Sprintf(` FROM {} WHERE "group" = x'%x' AND topic = %s AND "partition" = 0 AND "offset" = 0`, b.group, canaryTopic)
}

// fromCanary returns those clauses for one canary, whose ID is the parameter.
func (b *Box) fromCanary() string { return b.fromCanaries() + ` AND hash_v1 = ?` }

// execCanary runs a statement whose only parameter is a canary's ID. With database/sql, the ID goes into the
// text, which saves a round trip. Other libraries may cache each distinct text, as GORM does with PrepareStmt.
func (b *Box) execCanary(ctx context.Context, tx transaction, template string, id int64) (int64, error) {
	if _, ok := tx.Tx.(*sql.Tx); ok {
		return b.exec(ctx, tx, strings.Replace(template, "?", strconv.FormatInt(id, 10), 1))
	}
	return b.exec(ctx, tx, template, id)
}

// selectCanary affects as many rows as it finds, so it needs only Exec.
const selectCanary = `SELECT hash_v1 INTO @ktxn_canary`

// insertCanary gives a transaction on MySQL its canary. inserted holds the marks that the transaction has inserted.
func (c *call) insertCanary(ctx context.Context, tx *attempt, inserted []mark) error {
	if tx.dialect != sqltext.MySQL {
		return nil
	}
	box := c.handler.box
	id := rand.Int64()
	_, err := box.execCanary(ctx, tx.transaction, fmt.Sprintf(`INSERT%sVALUES (x'%x', %s, 0, 0, ?)`, markColumns, box.group, canaryTopic), id)
	if err == nil {
		tx.canary = &canary{id, inserted}
	}
	return err
}

// deleteCanary deletes the transaction's canary, if it has one, and ends Run if that is gone. Call it when only the
// finished records have marks: an early commit by the function has then done no harm.
func (c *call) deleteCanary(ctx context.Context, tx *attempt) error {
	if tx.canary == nil {
		return nil
	}
	box := c.handler.box
	n, err := box.execCanary(ctx, tx.transaction, `DELETE`+box.fromCanary(), tx.canary.id)
	isCanaryGone := err == nil && n == 0
	isTableMissingOrDenied := sqltext.Matches(err, "Error 1146", "Error 1142")
	switch {
	case isCanaryGone, isTableMissingOrDenied:
		return c.Misused(fail("commit", invalidf("the transaction has lost its marks: the handler must not roll back, "+
			"must return the error of every statement, and may run USE only if inbox.Table names the database")))
	case err != nil:
		return c.classify(ctx, "mark", err)
	}
	tx.canary = nil
	return nil
}

// checkRollback ends Run if the canary of a closed attempt has survived, and deletes the marks of its
// unfinished records. It takes a new transaction, because a canceled statement closes its connection.
// If it fails, the canary stays for checkNoCanary.
func (c *call) checkRollback(ctx context.Context, closed *attempt) error {
	if closed.canary == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), repairTimeout)
	defer cancel()
	tx, err := c.handler.begin(ctx)
	if err != nil {
		return retriable("roll back", err)
	}
	defer func() { _ = tx.Rollback() }()
	box := c.handler.box
	from := box.fromCanary()
	// DELETE alone would wait for the transaction of a lost connection.
	found, err := box.execCanary(ctx, tx, selectCanary+from, closed.canary.id)
	if err != nil {
		return retriable("roll back", err)
	}
	if found == 0 {
		return nil
	}
	// Without autocommit, the rollback has also undone an unknown number of finished records.
	deleted, err := box.execCanary(ctx, tx, `DELETE`+from+` AND @@autocommit`, closed.canary.id)
	if err != nil {
		return retriable("roll back", err)
	}
	if deleted == 0 {
		return c.checkNoCanary(ctx, tx)
	}
	marks := closed.canary.marks
	unfinished := marks[min(closed.applied, len(marks)):]
	if err := c.removeMarks(ctx, tx, unfinished); err != nil {
		return retriable("roll back", err)
	}
	if err := tx.Commit(); err != nil {
		return retriable("roll back", err)
	}
	if len(unfinished) == 0 {
		return c.Misused(fail("roll back", invalidf(committedEarly)))
	}
	m := unfinished[0]
	return c.Misused(fail("roll back", invalidf("%s: undo what it has written for offset %d in partition %d of topic %q, which it gets again after a restart",
		committedEarly, m.offset, m.partition, m.topic)))
}

// checkNoCanary ends Run if the group may have marks of records that have not taken effect.
func (c *call) checkNoCanary(ctx context.Context, tx transaction) error {
	box := c.handler.box
	if box.table.Dialect != sqltext.MySQL {
		return nil
	}
	// Under READ UNCOMMITTED, the first query also finds the canary of a running transaction.
	for _, rest := range []string{` ORDER BY created LIMIT 1`, ` AND hash_v1 = @ktxn_canary LOCK IN SHARE MODE`} {
		found, err := box.exec(ctx, tx, selectCanary+box.fromCanaries()+rest)
		if err != nil {
			return retriable("mark", err)
		}
		if found == 0 {
			return nil
		}
	}
	return c.Misused(fail("mark", invalidf("%s, and has not finished: in table %s, check the marks at or above the offsets of group %q, "+
		"delete those whose records have not taken effect, and then delete the group's rows with the topic %s",
		committedEarly, box.table.Expand("{}"), box.group, canaryTopic)))
}

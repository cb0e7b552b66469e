// Package outbox publishes Kafka records exactly once from SQL transactions. [Box.Add] stores a record
// in a table as part of your transaction, and a [Relay] sends it to Kafka in the background (error
// checks omitted):
//
//	box := outbox.New(outbox.Postgres)
//	err := box.Migrate(ctx, db)
//	relay, err := box.Relay(db, nc, "shop-outbox")
//	go func() { done <- relay.Run(ctx) }()
//
//	tx, err := db.BeginTx(ctx, nil)
//	defer tx.Rollback()
//	_, err = tx.ExecContext(ctx, "INSERT INTO orders (id, item) VALUES ($1, $2)", id, item)
//	err = box.Add(ctx, tx, &kgo.Record{Topic: "orders", Key: []byte(id), Value: []byte(item)})
//	err = tx.Commit() // both the order and its record, or neither
//
// For the opposite direction, applying Kafka records to a database, use [github.com/ktxn/ktxn/inbox].
// Without a database, use [github.com/ktxn/ktxn/txnsession]. The relay may split the records of one SQL
// transaction between Kafka transactions, so if they must become visible together, use
// [two-phase commit].
//
// # Guarantees
//
// Each committed record reaches read_committed consumers once. Records with the same topic and key keep
// their order, provided that each transaction locks the same row before it calls Add. Add does not
// contact Kafka, so your service keeps working while Kafka is down.
//
// # Receipts
//
// The relay commits a batch of rows to Kafka, and then deletes them from the table. A crash between
// those steps must not send the rows twice. Each Kafka transaction therefore includes a receipt, a
// record that lists the batch's rows. The next relay reads the receipts, and deletes those rows instead
// of sending them again.
//
// # Rows that fail
//
// If Kafka rejects a record, for example because it is too large, the relay sets its row aside. Later
// rows with the same topic and key wait, and all others continue. List such rows with [Box.Failed], and
// resolve them with [Box.PutBack] or [Box.Discard].
//
// # Databases
//
// The package imports no driver. It works with PostgreSQL, MySQL, MariaDB and SQLite through
// database/sql, and with pgx through [Pgx]. The [databases guide] has a complete service.
//
// [two-phase commit]: https://github.com/ktxn/ktxn/blob/main/docs/two-phase-commit.md
// [databases guide]: https://github.com/ktxn/ktxn/blob/main/docs/databases.md
package outbox

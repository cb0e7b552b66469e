package inbox

import (
	"context"
	"database/sql"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// scripts are a stored format: append to them, and never change one. The hash's column is named for the
// format's version, so that a release with another hash cannot take old marks for missing ones.
//
// Names are compared as bytes. MySQL's collations would ignore their case or trailing spaces. Its ifnull is
// only for sqlc, which cannot parse the plain default.
var scripts = map[sqltext.Dialect][]string{
	sqltext.Postgres: {`CREATE TABLE IF NOT EXISTS {} (
	"group" text COLLATE "C" NOT NULL,
	topic text COLLATE "C" NOT NULL,
	"partition" integer NOT NULL,
	"offset" bigint NOT NULL,
	hash_v1 bigint NOT NULL,
	created timestamptz NOT NULL DEFAULT statement_timestamp(),
	PRIMARY KEY ("group", topic, "partition", "offset", hash_v1)
)`},
	sqltext.MySQL: {`CREATE TABLE IF NOT EXISTS {} (
	"group" varbinary(255) NOT NULL,
	topic varbinary(249) NOT NULL,
	"partition" integer NOT NULL,
	"offset" bigint NOT NULL,
	hash_v1 bigint NOT NULL,
	created datetime(6) NOT NULL DEFAULT (ifnull(utc_timestamp(6), NULL)),
	PRIMARY KEY ("group", topic, "partition", "offset", hash_v1)
) ENGINE = InnoDB`},
	sqltext.SQLite: {`CREATE TABLE IF NOT EXISTS {} (
	"group" text NOT NULL,
	topic text NOT NULL,
	"partition" integer NOT NULL,
	"offset" integer NOT NULL,
	hash_v1 integer NOT NULL,
	created text NOT NULL DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')),
	PRIMARY KEY ("group", topic, "partition", "offset", hash_v1)
) WITHOUT ROWID`},
}

// Schema returns the scripts that create the table, for your migration tool. Each is one statement without
// a semicolon, and may be run again. Later releases only append scripts. Schema returns nil if [Box.Err]
// returns an error.
func (b *Box) Schema() []string {
	if b.check() != nil {
		return nil
	}
	var all []string
	for _, script := range scripts[b.table.Dialect] {
		all = append(all, b.table.Expand(script))
	}
	return all
}

// Migrate runs the scripts of [Box.Schema], unless the table is up to date. Any number of processes may
// call it concurrently, at each start. After an error, it may be called again.
func (b *Box) Migrate(ctx context.Context, db *sql.DB) error {
	if err := b.checkWith(db); err != nil {
		return fail("migrate", err)
	}
	return fail("migrate", sqltext.Migrate(ctx, db, b.table.Expand(`SELECT count(hash_v1) FROM {} WHERE 1 = 0`), b.Schema()))
}

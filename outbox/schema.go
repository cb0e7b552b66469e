package outbox

import (
	"context"
	"database/sql"
	"strconv"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// schemaVersion is the version that the scripts create. The state's min_version is the oldest one whose
// relays can still use the tables, so that an added column does not rule out a rollback.
const schemaVersion = 1

// scripts are a stored format: append to them, and never change one.
//
// Rows with the same key_hash are sent in order. A sequence must not cache values, because a connection
// could then use a lower ID after another has committed a higher one. MySQL's CHECK has a name because
// the generated one could be too long, and its ifnull is only for sqlc, which cannot parse the plain default.
var scripts = map[sqltext.Dialect][]string{
	sqltext.Postgres: {
		`CREATE TABLE IF NOT EXISTS {} (
	id bigint GENERATED ALWAYS AS IDENTITY (CACHE 1) PRIMARY KEY,
	nonce bigint NOT NULL,
	key_hash bigint NOT NULL,
	topic text NOT NULL,
	"key" bytea,
	"value" bytea,
	headers bytea,
	"partition" integer NOT NULL,
	"timestamp" bigint,
	created timestamptz NOT NULL DEFAULT statement_timestamp(),
	failure text
)`,
		`CREATE INDEX IF NOT EXISTS {._failed} ON {} (key_hash) WHERE failure IS NOT NULL`,
		`CREATE TABLE IF NOT EXISTS {_state} (
	id integer PRIMARY KEY CHECK (id = 1),
	version integer NOT NULL,
	min_version integer NOT NULL,
	box text NOT NULL,
	name text NOT NULL DEFAULT '',
	batch bigint NOT NULL DEFAULT 0,
	"position" bigint NOT NULL DEFAULT 0,
	owner text NOT NULL DEFAULT '',
	heartbeat bigint NOT NULL DEFAULT 0
)`,
		`INSERT INTO {_state} (id, version, min_version, box) VALUES (1, 1, 1, gen_random_uuid()) ON CONFLICT DO NOTHING`,
	},
	sqltext.MySQL: {
		`CREATE TABLE IF NOT EXISTS {} (
	id bigint NOT NULL AUTO_INCREMENT PRIMARY KEY,
	nonce bigint NOT NULL,
	key_hash bigint NOT NULL,
	topic varchar(249) NOT NULL,
	"key" longblob,
	"value" longblob,
	headers longblob,
	"partition" integer NOT NULL,
	"timestamp" bigint,
	created datetime(6) NOT NULL DEFAULT (ifnull(utc_timestamp(6), NULL)),
	failure varchar(1000),
	KEY failed (failure(1))
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin`,
		`CREATE TABLE IF NOT EXISTS {_state} (
	id integer NOT NULL PRIMARY KEY,
	version integer NOT NULL,
	min_version integer NOT NULL,
	box varchar(64) NOT NULL,
	name varchar(249) NOT NULL DEFAULT '',
	batch bigint NOT NULL DEFAULT 0,
	"position" bigint NOT NULL DEFAULT 0,
	owner varchar(255) NOT NULL DEFAULT '',
	heartbeat bigint NOT NULL DEFAULT 0,
	CONSTRAINT {._single} CHECK (id = 1)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin`,
		`INSERT IGNORE INTO {_state} (id, version, min_version, box) VALUES (1, 1, 1, uuid())`,
	},
	sqltext.SQLite: {
		`CREATE TABLE IF NOT EXISTS {} (
	id integer PRIMARY KEY AUTOINCREMENT,
	nonce integer NOT NULL,
	key_hash integer NOT NULL,
	topic text NOT NULL,
	"key" blob,
	"value" blob,
	headers blob,
	"partition" integer NOT NULL,
	"timestamp" integer,
	created text NOT NULL DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')),
	failure text
)`,
		`CREATE INDEX IF NOT EXISTS {_failed} ON {.} (key_hash) WHERE failure IS NOT NULL`,
		`CREATE TABLE IF NOT EXISTS {_state} (
	id integer PRIMARY KEY CHECK (id = 1),
	version integer NOT NULL,
	min_version integer NOT NULL,
	box text NOT NULL,
	name text NOT NULL DEFAULT '',
	batch integer NOT NULL DEFAULT 0,
	"position" integer NOT NULL DEFAULT 0,
	owner text NOT NULL DEFAULT '',
	heartbeat integer NOT NULL DEFAULT 0
)`,
		`INSERT OR IGNORE INTO {_state} (id, version, min_version, box) VALUES (1, 1, 1, lower(hex(randomblob(16))))`,
	},
}

// Schema returns the scripts that create the tables, for your migration tool. Each is one statement
// without a semicolon, and may be run again. Later releases only append scripts. Schema returns nil if
// [Box.Err] returns an error.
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

// Migrate runs the scripts of [Box.Schema], unless the tables are up to date. Any number of processes
// may call it concurrently, at each start. After an error, it may be called again.
func (b *Box) Migrate(ctx context.Context, db *sql.DB) error {
	return b.withDB("migrate", db, func(*store) error {
		isCurrent := `SELECT (SELECT count(key_hash) FROM {} WHERE 1 = 0) FROM {_state} WHERE version >= ` + strconv.Itoa(schemaVersion)
		return sqltext.Migrate(ctx, db, b.table.Expand(isCurrent), b.Schema())
	})
}

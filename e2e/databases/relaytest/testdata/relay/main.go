// Command relay runs a relay with the default batches on SQLite, until it is killed. Tests build it against a release.
//
//	relay DSN TABLE NAME BROKER
package main

import (
	"context"
	"database/sql"
	"log"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	_ "modernc.org/sqlite"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
)

func main() { log.Fatal(run(os.Args[1], os.Args[2], os.Args[3], os.Args[4])) }

func run(dsn, table, name, broker string) error {
	db, err := sql.Open("sqlite", dsn)
	if err != nil {
		return err
	}
	nc, err := netclient.New(kgo.SeedBrokers(broker))
	if err != nil {
		return err
	}
	relay, err := outbox.New(outbox.SQLite, outbox.Table(table)).Relay(db, nc, name, outbox.Lease(time.Second))
	if err != nil {
		return err
	}
	return relay.Run(context.Background())
}

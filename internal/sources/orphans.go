package sources

import (
	"context"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/ledger"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// AdoptOrphans is [ledger.Adopt] for a member, which may not have a session yet.
func AdoptOrphans(ctx context.Context, nc *netclient.Client, o ledger.Orphans) {
	ledger.Adopt(ctx, door.Of(new(txnsession.Session)).LedgerEnv(nc), o)
}

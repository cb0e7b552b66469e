package sources

import (
	"context"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/txn/markerrepair"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// AdoptOrphans is [markerrepair.Adopt] for a member, which may not have a session yet.
func AdoptOrphans(ctx context.Context, nc *netclient.Client, o markerrepair.Orphans) {
	markerrepair.Adopt(ctx, door.Of(new(txnsession.Session)).LedgerEnv(nc), o)
}

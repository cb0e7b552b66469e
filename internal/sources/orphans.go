package sources

import (
	"context"
	"time"

	"github.com/ktxn/ktxn/internal/coordinator"
	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/ledger"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// AdoptOrphans is [ledger.Adopt] for a member, which may not have a session yet.
func AdoptOrphans(ctx context.Context, nc *netclient.Client, o ledger.Orphans) {
	env := ledger.Env{
		Client:        door.Of(nc),
		ErrLostMarker: txnsession.ErrLostMarker,
		StandIn: func(id string, timeout time.Duration, held coordinator.Identity, version int16) (*ledger.Handle, func()) {
			s, err := txnsession.New(nc, id, txnsession.TransactionTimeout(timeout))
			if err != nil {
				return nil, nil
			}
			return door.Of(s).StandIn(held, version)
		},
	}
	ledger.Adopt(ctx, env, o)
}

package shareconsumer

import (
	"context"

	"github.com/ktxn/ktxn/internal/ledger"
	"github.com/ktxn/ktxn/internal/sources"
)

// adoptOrphans has the markers repaired that Kafka lost for former members. Nobody uses their
// transactional IDs again, so their output would block readers forever.
func (s *source) adoptOrphans(ctx context.Context) {
	sources.AdoptOrphans(ctx, s.cfg.Client, ledger.Orphans{
		Replaces: s.proto.groupMetadata().MemberID,
		IDs: func(ctx context.Context) ([]string, error) {
			ids, err := s.proto.tc.TransactionalIDs(ctx)
			if err != nil {
				return nil, err
			}
			return s.ofFormerMembers(ctx, ids)
		},
	})
}

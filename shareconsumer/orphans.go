package shareconsumer

import (
	"context"
	"slices"
	"strings"

	"github.com/ktxn/ktxn/internal/link"
)

// adoptOrphans has the markers repaired that Kafka lost for former members. Nobody uses their
// transactional IDs again, so their output would block readers forever.
func (s *source) adoptOrphans(ctx context.Context) {
	self := s.c.GroupMetadata().MemberID
	link.AdoptOrphans(ctx, s.cfg.Client, link.Orphans{
		Replaces: self,
		IDs: func(ctx context.Context) ([]string, error) {
			ids, err := s.c.tc.TransactionalIDs(ctx) // before the members, as in leftovers
			if err != nil {
				return nil, err
			}
			members, err := s.members(ctx)
			if err != nil {
				return nil, err
			}
			return slices.DeleteFunc(ids, func(id string) bool {
				rest, ours := strings.CutPrefix(id, s.cfg.IDPrefix+"/")
				member, turn, _ := strings.Cut(rest, "/")
				return !ours || turn != "0" && turn != "1" || len(member) != len(self) || members[member]
			}), nil
		},
	})
}

package topic

import (
	"context"
	"errors"
	"fmt"
)

// CheckDistinctLeaders fails unless each partition has a different leader.
func (t *Topic) CheckDistinctLeaders(ctx context.Context) error {
	m, err := t.admin.Metadata(ctx, t.Name)
	if err != nil {
		return err
	}
	leaders := make(map[int32]bool)
	for _, p := range m.Topics[t.Name].Partitions {
		leaders[p.Leader] = true
	}
	if len(leaders) != t.partitions {
		return fmt.Errorf("the %d partitions of %s have only %d leaders", t.partitions, t.Name, len(leaders))
	}
	return nil
}

// IDCoordinatedBy returns a transactional ID that starts with prefix and has the node as its coordinator.
func (t *Topic) IDCoordinatedBy(ctx context.Context, node int32, prefix string) (string, error) {
	ids := make([]string, 32)
	for i := range ids {
		ids[i] = fmt.Sprintf("%s-%d", prefix, i)
	}
	found := t.admin.FindTxnCoordinators(ctx, ids...)
	if err := found.Error(); err != nil {
		return "", err
	}
	for _, id := range ids {
		if found[id].NodeID == node {
			return id, nil
		}
	}
	return "", fmt.Errorf("node %d coordinates none of %d transactional IDs", node, len(ids))
}

// AwaitCommit waits until the coordinator has completed the commit of a transactional ID. It polls without
// a pause, because a quiet broker completes a transaction only when it handles a request.
func (t *Topic) AwaitCommit(ctx context.Context, id string) error {
	for {
		described, err := t.admin.DescribeTransactions(ctx, id)
		if err := errors.Join(err, described[id].Err); err != nil {
			return fmt.Errorf("describe %s: %w", id, err)
		}
		if described[id].State != "PrepareCommit" {
			return nil
		}
	}
}

package group

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/changelog"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// anyCheckpoint is a placeholder with the size of a checkpoint, for measuring metadata before the real one is known.
var anyCheckpoint = strings.Repeat("0", changelog.Width)

var errMovedOn = errors.New("another member has committed since, so this one restarts at the group's committed offsets")

// ConfirmStart implements changelog.Config.ConfirmStart. A restore calls it only after changelog.ErrMismatch, to
// rule out that another member has taken over the partition and written the values that differ.
//
// It returns nil if the group still has the offset at which the assignment began. This member commits nothing for a
// partition until that is restored, so any other offset is another member's, and the membership is abandoned.
func (s *Source) ConfirmStart(ctx context.Context, id scheduler.PartitionID) error {
	var ms *membership
	var began storedOffset
	s.withAssignment(id, func(current *membership, a *assignment) {
		ms = current
		began = a.began
	})
	if ms == nil {
		return errRevoked
	}
	ctx, cancel := context.WithTimeout(ctx, query.CheckTimeout)
	defer cancel()
	now, err := ms.fetchStored(ctx, keyOf(id))
	if err != nil {
		return fmt.Errorf("confirming the group's offset: %w", err)
	}
	if now != began {
		ms.abandon()
		return errMovedOn
	}
	return nil
}

// fetchStored returns what the group has committed for a partition now.
func (ms *membership) fetchStored(ctx context.Context, key partitionKey) (storedOffset, error) {
	topic := request.Topic{Name: key.topic, Partitions: []int32{key.index}}
	resp, err := request.StableOffsetFetch(ms.cfg.Group, topic).RequestWith(ctx, ms.cl)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if err != nil {
		return storedOffset{}, err
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			return storedOffset{p.Offset, transport.Text(p.Metadata)}, kerr.ErrorForCode(p.ErrorCode)
		}
	}
	return storedOffset{}, kerr.UnknownTopicOrPartition
}

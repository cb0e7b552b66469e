package hanging

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// ErrEnded means that the transaction is no longer open in the partition, so nothing was written.
var ErrEnded = errors.New("the transaction has ended meanwhile")

// Obstacle returns why no marker may be written for the finding, or nil.
func (f *Finding) Obstacle(producerStopped bool) error {
	switch {
	case f.Cause == Unidentified, f.Cause == Ending, f.IsExhausted():
		return errors.New(f.Why())
	case !f.NeedsMarker():
		return fmt.Errorf("its coordinator still has it open; wait, or end it with ktxn abort or ktxn commit (transactional ID %q)", f.Owner.ID)
	case f.firstErr != nil && !errors.Is(f.firstErr, errDeleted): // a requested outcome might contradict it
		return fmt.Errorf("cannot read the evidence; rerun the repair: %w", f.firstErr)
	case f.SharesEpoch() && !f.Owner.isIdle():
		return fmt.Errorf("transactional ID %q has another transaction with the same epoch, which the marker could end too; stop the producer, and wait until that one has ended", f.Owner.ID)
	case f.SharesEpoch() && !producerStopped:
		return fmt.Errorf("transactional ID %q can begin another transaction with the same epoch, which the marker could end too; stop the producer, and add --producer-stopped", f.Owner.ID)
	}
	return nil
}

// Repair writes the marker for a finding, unless anything has changed since the scan, and verifies
// that it has ended the transaction. An error says whether the marker may have been written.
func (c *Cluster) Repair(ctx context.Context, f *Finding, outcome Outcome, producerStopped bool) error {
	now, err := c.recheck(ctx, f, producerStopped)
	if err != nil {
		return fmt.Errorf("nothing was written: %w", err)
	}
	if err := c.writeMarker(ctx, now, outcome); err != nil {
		return err
	}
	switch _, err := c.stillOpen(ctx, f); {
	case err == nil:
		return errors.New("the leader has accepted the marker, but the transaction is still open")
	case !errors.Is(err, ErrEnded):
		return fmt.Errorf("the marker was written, but its effect is unverified: %w", err)
	}
	if now.SharesEpoch() {
		if o := c.findOwners(ctx, []int64{f.ProducerID}).of[f.ProducerID]; o == nil || !o.Began.Equal(now.Owner.Began) {
			return errors.New("the marker was written, but the producer may not have been stopped: if it has begun a transaction, the marker may have decided some of its records")
		}
	}
	return nil
}

// recheck queries the coordinator and then the leader, and returns the finding as it is now.
func (c *Cluster) recheck(ctx context.Context, f *Finding, producerStopped bool) (*Finding, error) {
	if _, err := c.load(ctx, f.Topic); err != nil {
		return nil, err
	}
	all := c.findOwners(ctx, []int64{f.ProducerID})
	p, err := c.stillOpen(ctx, f)
	if err != nil {
		return nil, err
	}
	now := c.newFinding(f.Partition, p, all)
	if err := now.Obstacle(producerStopped); err != nil {
		return nil, err
	}
	switch {
	case now.topicID != f.topicID:
		return nil, errors.New("the topic was deleted and recreated")
	case now.Epoch != f.Epoch, p.LastSequence != f.producer.LastSequence, p.LastTimestamp != f.producer.LastTimestamp:
		return nil, errors.New("the producer has written to the partition again; rerun ktxn hanging")
	case now.SharesEpoch() && (f.Owner == nil || !now.Owner.Began.Equal(f.Owner.Began)):
		return nil, errors.New("the producer is not stopped: it has run another transaction meanwhile")
	}
	return now, nil
}

// stillOpen returns the leader's state for the finding, or ErrEnded.
func (c *Cluster) stillOpen(ctx context.Context, f *Finding) (producer, error) {
	open := c.describeProducers(ctx, []Partition{f.Partition}, f.isTxnOf)
	if err := firstError(open.errs); err != nil {
		return producer{}, err
	}
	if len(open.values[f.Partition]) == 0 {
		return producer{}, ErrEnded
	}
	return open.values[f.Partition][0], nil
}

// writeMarker sends the epoch of the records and transaction version 0, whatever the cluster's version
// is. Every release then rejects the marker once a later epoch has written to the partition. A TV2
// marker, with the next epoch, would end the next transaction on brokers before 4.2, fence an older
// client in this partition, and pass for the coordinator's in a later search for evidence.
//
// It is sent once, because a retry would come without a recheck.
func (c *Cluster) writeMarker(ctx context.Context, f *Finding, outcome Outcome) error {
	node, err := c.leader(f.Partition)
	if err != nil {
		return fmt.Errorf("nothing was written: %w", err)
	}
	m := kmsg.NewWriteTxnMarkersRequestMarker()
	m.ProducerID, m.ProducerEpoch = f.ProducerID, f.Epoch
	m.Committed = outcome == Commit
	m.TransactionVersion = 0
	m.CoordinatorEpoch = max(f.producer.CoordinatorEpoch, 0) // a higher one would fence the coordinator; -1 before the first marker
	m.Topics = []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: f.Topic, Partitions: []int32{f.Index}}}
	req := kmsg.NewPtrWriteTxnMarkersRequest()
	req.Markers = append(req.Markers, m)
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resp, err := req.RequestWith(ctx, c.cl.Broker(int(node)))
	if err == nil {
		err = markerError(resp)
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, kerr.ClusterAuthorizationFailed):
		return fmt.Errorf("nothing was written: missing ALTER ACL on the cluster, or CLUSTER_ACTION for older brokers: %w", err)
	case errors.Is(err, kerr.InvalidProducerEpoch), errors.Is(err, kerr.TransactionCoordinatorFenced):
		return fmt.Errorf("nothing was written: the producer or its coordinator has just written to the partition; rerun ktxn hanging: %w", err)
	}
	return fmt.Errorf("the marker may have been written; it is safe to rerun the repair: %w", err)
}

func markerError(resp *kmsg.WriteTxnMarkersResponse) error {
	if len(resp.Markers) == 0 || len(resp.Markers[0].Topics) == 0 || len(resp.Markers[0].Topics[0].Partitions) == 0 {
		return errOmitted
	}
	return kerr.ErrorForCode(resp.Markers[0].Topics[0].Partitions[0].ErrorCode)
}

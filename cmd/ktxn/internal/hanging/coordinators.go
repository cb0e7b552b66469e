package hanging

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/request"
)

const (
	idsPerRequest = 100
	// maxLogPartitions is ten times the default number of partitions of __transaction_state.
	maxLogPartitions = 500
)

type description = kmsg.DescribeTransactionsResponseTransactionState

// Owner is a coordinator's description of a transactional ID.
type Owner struct {
	ID      string
	State   string
	Epoch   int16
	Began   time.Time // the start of the current or last transaction; zero if there is none
	Timeout time.Duration

	partitions map[Partition]bool
}

func newOwner(st description) *Owner {
	o := &Owner{
		ID: st.TransactionalID, State: st.State, Epoch: st.ProducerEpoch,
		Timeout: time.Duration(st.TimeoutMillis) * time.Millisecond, partitions: make(map[Partition]bool),
	}
	if st.StartTimestamp > 0 {
		o.Began = time.UnixMilli(st.StartTimestamp)
	}
	for _, t := range st.Topics {
		for _, index := range t.Partitions {
			o.partitions[Partition{t.Topic, index}] = true
		}
	}
	return o
}

// state returns a description that has only the state, for its predicates.
func (o *Owner) state() coordinator.Description { return coordinator.Description{State: o.State} }

// isIdle reports whether the ID has neither an open transaction nor markers to write. A state that
// a later Kafka may add does not count as idle.
func (o *Owner) isIdle() bool {
	st := o.state()
	return st.IsEmpty() || st.IsDead() || st.HasEnded()
}

func (o *Owner) isTwoPhase() bool { return o.Timeout == math.MaxInt32*time.Millisecond }

func (o *Owner) outcome() Outcome {
	switch {
	case o.state().IsCommit():
		return Commit
	case o.state().IsAbort():
		return Abort
	}
	return ""
}

// owners holds the transactional IDs of producer IDs.
type owners struct {
	of map[int64]*Owner
	// doubt is why a coordinator may know a producer ID that is missing. If it is nil, none does.
	doubt error
}

// findOwners looks up producer IDs. ListTransactions silently omits the IDs that the principal may not
// describe and those whose coordinator is down, so both are ruled out before one counts as unknown.
func (c *Cluster) findOwners(ctx context.Context, producerIDs []int64) owners {
	producerIDs = slices.Compact(slices.Sorted(slices.Values(producerIDs)))
	found := c.listOwners(ctx, producerIDs, nil)
	if len(found.of) == len(producerIDs) {
		return found
	}
	if hidden := c.seesAll(ctx, idResource); hidden != nil {
		found.doubt = hidden
		return found
	}
	for attempt := 0; ; attempt++ {
		found = c.listOwners(ctx, producerIDs, coveringIDs())
		isConclusive := found.doubt == nil || len(found.of) == len(producerIDs)
		hasTimedOut := errors.Is(found.doubt, context.DeadlineExceeded)
		if isConclusive || hasTimedOut {
			return found
		}
		if !pause(ctx, attempt) {
			return found
		}
		if _, err := c.load(ctx, offsetsTopic); err != nil { // for the brokers
			return found
		}
	}
}

// coveringIDs returns unused transactional IDs with consecutive Java hash codes. They fall into every
// partition of __transaction_state.
func coveringIDs() (ids []string) {
	prefix := rand.Text()
	for i := range rune(maxLogPartitions) {
		ids = append(ids, prefix+string('A'+i/31)+string('A'+i%31))
	}
	return ids
}

// listOwners queries every broker. The result has no doubt if each of the probes had a coordinator throughout.
func (c *Cluster) listOwners(ctx context.Context, producerIDs []int64, probes []string) owners {
	var (
		found    = owners{of: make(map[int64]*Owner)}
		covered  = make(map[string]bool)
		disputed = make(map[int64]bool)
		failed   error
		mu       sync.Mutex
		brokers  sync.WaitGroup
	)
	for _, node := range c.brokers {
		brokers.Go(func() {
			states, served, err := broker{c, node}.listOwners(ctx, producerIDs, probes)
			mu.Lock()
			defer mu.Unlock()
			failed = cmp.Or(failed, err)
			maps.Copy(covered, served)
			for _, st := range states {
				if found.of[st.ProducerID] != nil {
					disputed[st.ProducerID] = true
				}
				found.of[st.ProducerID] = newOwner(st)
			}
		})
	}
	brokers.Wait()
	maps.DeleteFunc(found.of, func(id int64, _ *Owner) bool { return disputed[id] })
	switch {
	case len(disputed) > 0:
		found.doubt = errors.New("two brokers claim to be its coordinator")
	case len(covered) < len(probes):
		found.doubt = fmt.Errorf("a transaction coordinator is unavailable: %w", cmp.Or(failed, error(kerr.CoordinatorNotAvailable)))
	}
	return found
}

// listOwners describes the transactional IDs that one broker has for the sorted producer IDs.
// It also returns the probes that the broker has coordinated both before and after the listing.
func (b broker) listOwners(ctx context.Context, producerIDs []int64, probes []string) (found []description, served map[string]bool, _ error) {
	before, err := b.describe(ctx, probes)
	if err != nil {
		return nil, nil, err
	}
	listed, err := request.ListTransactions(producerIDs...).RequestWith(ctx, b)
	if err == nil {
		err = kerr.ErrorForCode(listed.ErrorCode)
	}
	if err != nil {
		return nil, nil, err
	}
	var ids []string
	for _, st := range listed.TransactionStates {
		ids = append(ids, st.TransactionalID)
	}
	after, err := b.describe(ctx, slices.Concat(ids, probes))
	if err != nil {
		return nil, nil, err
	}
	notFound := kerr.TransactionalIDNotFound.Code
	for _, id := range ids {
		st, has := after[id]
		if !has || st.ErrorCode != 0 && st.ErrorCode != notFound {
			return nil, nil, cmp.Or(kerr.ErrorForCode(st.ErrorCode), errOmitted)
		}
		if _, wanted := slices.BinarySearch(producerIDs, st.ProducerID); wanted && st.ErrorCode == 0 {
			found = append(found, st)
		}
	}
	served = make(map[string]bool)
	for _, id := range probes {
		if before[id].ErrorCode == notFound && after[id].ErrorCode == notFound {
			served[id] = true
		}
	}
	return found, served, nil
}

func (b broker) describe(ctx context.Context, ids []string) (map[string]description, error) {
	states := make(map[string]description)
	for chunk := range slices.Chunk(ids, idsPerRequest) {
		resp, err := request.DescribeTransactions(chunk...).RequestWith(ctx, b)
		if err != nil {
			return nil, err
		}
		for _, st := range resp.TransactionStates {
			states[st.TransactionalID] = st
		}
	}
	return states, nil
}

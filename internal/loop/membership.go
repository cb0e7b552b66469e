package loop

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// membership is a kgo client in a consumer group, and the partitions that it owns.
type membership struct {
	cl        *kgo.Client
	endClient context.CancelFunc
	member    *Member[*kgo.Record]
	idPrefix  string

	rebalanceWaits atomic.Bool
	changed        atomic.Bool // partitions were revoked

	mu    sync.Mutex // guards what follows, which kgo's callbacks change
	owned map[Partition]*assignment
	inUse *assignment // whose ids the member uses
}

// assignment is the time for which a member owns a partition. If the partition is revoked and comes
// back, that is another assignment.
type assignment struct {
	Partition

	memberID string
	ids      *IDs
	revoked  atomic.Bool
}

func newMembership(m *Member[*kgo.Record], cfg GroupConfig) (*membership, error) {
	type callback = func(context.Context, *kgo.Client, map[string][]int32)
	both := func(ours, users callback) callback {
		return func(ctx context.Context, cl *kgo.Client, partitions map[string][]int32) {
			ours(ctx, cl, partitions)
			if users != nil {
				users(ctx, cl, partitions)
			}
		}
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(cfg.Values))
	ms := &membership{member: m, idPrefix: cfg.IDPrefix, endClient: cancel, owned: make(map[Partition]*assignment)}
	var err error
	ms.cl, err = kgo.NewClient(append(slices.Clip(cfg.Opts),
		kgo.WithContext(ctx), kgo.DisableAutoCommit(), kgo.BlockRebalanceOnPoll(), kgo.KeepControlRecords(),
		kgo.OnPartitionsAssigned(both(ms.assign, cfg.OnAssigned)),
		kgo.OnPartitionsRevoked(both(ms.revoke, cfg.OnRevoked)),
		kgo.OnPartitionsLost(both(ms.revoke, cfg.OnLost)),
		kgo.OnPartitionsCallbackBlocked(func(ctx context.Context, cl *kgo.Client) {
			ms.rebalanceWaits.Store(true)
			if cfg.OnBlocked != nil {
				cfg.OnBlocked(ctx, cl)
			}
		}),
	)...)
	if err != nil {
		cancel()
		return nil, err
	}
	return ms, nil
}

// assign notes new partitions, and aborts what their last owner has left open. kgo asks for their
// offsets afterwards, which it would not get while such a transaction has some.
func (ms *membership) assign(ctx context.Context, cl *kgo.Client, partitions map[string][]int32) {
	ms.revoke(ctx, cl, partitions) // kgo assigns a topic again that was deleted and made anew
	memberID, _ := cl.GroupMetadata()
	var ids []string
	ms.mu.Lock()
	for topic, indexes := range partitions {
		for _, i := range indexes {
			// No topic's name has a slash, so that two partitions never have the same ids.
			a := &assignment{Partition: Partition{topic, i}, memberID: memberID, ids: twoIDs(fmt.Sprintf("%s/%s/%d", ms.idPrefix, topic, i))}
			ms.owned[a.Partition] = a
			ids = append(ids, a.ids.Names...)
		}
	}
	ms.mu.Unlock()
	ms.member.takeOver(ids)
}

func (ms *membership) revoke(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	for topic, indexes := range partitions {
		for _, i := range indexes {
			if a := ms.owned[Partition{topic, i}]; a != nil {
				a.revoked.Store(true)
				ms.changed.Store(true)
				delete(ms.owned, a.Partition)
			}
		}
	}
}

// assignmentOf returns the assignment of a partition. If the member has none, that is one under no
// member id, for which nothing is committed.
func (ms *membership) assignmentOf(p Partition) *assignment {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return cmp.Or(ms.owned[p], &assignment{Partition: p})
}

// ids returns the ids of the member's lowest partition, and keeps to them as long as it has that.
// Whoever gets the partition next knows by them where to look for an open transaction.
func (ms *membership) ids() *IDs {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if len(ms.owned) == 0 {
		return nil
	}
	if ms.inUse == nil || ms.inUse.revoked.Load() {
		ms.inUse = slices.MinFunc(slices.Collect(maps.Values(ms.owned)), func(a, b *assignment) int {
			return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Index, b.Index))
		})
	}
	return ms.inUse.ids
}

func (ms *membership) allowRebalance() {
	ms.rebalanceWaits.Store(false)
	ms.cl.AllowRebalance()
}

// letRebalancePass returns when a rebalance that has waited is over, and has the next one wait. A
// poll does both, and with an ended context it takes no records.
func (ms *membership) letRebalancePass() {
	ms.allowRebalance()
	ms.cl.PollRecords(Ended, 1)
}

// Ended is a context that has ended.
var Ended = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// leaveLimit bounds the wait for a group that rebalances, or for a coordinator that is gone.
const leaveLimit = 3 * time.Second

// leave leaves the group and closes the client.
func (ms *membership) leave() {
	ctx, cancel := context.WithTimeout(context.Background(), leaveLimit)
	defer cancel()
	ms.cl.AllowRebalance()
	if err := ms.cl.LeaveGroupContext(ctx); err != nil {
		ms.member.Worker.Failed(Failure{Op: "leave", Err: fmt.Errorf("the group may wait for this member until its session timeout: %w", err)})
	}
	ms.endClient() // or Close would wait for the group too
	ms.cl.Close()
}

package group

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/sources"
	"github.com/ktxn/ktxn/internal/wait"
)

// membership is a kgo client in the group. Source.mu guards its state.
type membership struct {
	*Source
	polling
	seeking
	health

	cl          *kgo.Client
	ready       chan struct{} // closed when cl is set and the membership is current
	closeClient context.CancelFunc
	// ctx is canceled when the membership is abandoned. Nothing is committed under it from then on.
	ctx     context.Context
	abandon context.CancelFunc

	fetchWatch fetchWatch // has a lock of its own

	owned    ownership
	knownIDs map[string][16]byte // the topic IDs that cl has seen; kgo keeps to the first
	// stored is from the last OffsetFetch. Only the goroutine in which kgo fetches offsets uses it.
	stored map[partitionKey]storedOffset

	postponedMu sync.Mutex // guards postponed, and is held while they run
	postponed   []func()   // callbacks of the user
	// mustLeave is closed when callbacks may no longer wait for a call, because kgo leaves only after them.
	mustLeave chan struct{}
}

// newMembership starts a kgo client, and makes it the current membership before its callbacks may run. Otherwise a
// quick join could assign a partition first. The ResumeFetch after its table's restore would then find no
// membership, and the partition would stay paused.
func (s *Source) newMembership(ctx context.Context) (*membership, error) {
	ms := &membership{Source: s, ready: make(chan struct{}), mustLeave: make(chan struct{}), knownIDs: make(map[string][16]byte)}
	ms.owned.partitions, ms.starting, ms.joiningSince = make(map[partitionKey]*assignment), make(map[partitionKey]time.Time), time.Now()
	ms.seeks, ms.fetchWatch.brokers = make(map[*assignment]seek), make(map[int32]brokerFetches)
	ms.ctx, ms.abandon = context.WithCancel(ctx)
	clientCtx, closeClient := context.WithCancel(context.WithoutCancel(s.cfg.Values))
	cl, err := kgo.NewClient(append(slices.Clip(s.cfg.Opts),
		kgo.WithContext(clientCtx), kgo.DisableAutoCommit(), kgo.BlockRebalanceOnPoll(), kgo.KeepControlRecords(), kgo.WithHooks(hooks{ms}),
		kgo.OnPartitionsAssigned(ms.callback(ms.assigned, s.cfg.OnAssigned, false)),
		kgo.OnPartitionsRevoked(ms.callback(ms.revoked, s.cfg.OnRevoked, true)),
		kgo.OnPartitionsLost(ms.callback(ms.lost, s.cfg.OnLost, false)),
		kgo.OnOffsetsFetched(ms.offsetsFetched), kgo.AdjustFetchOffsetsFn(ms.start),
	)...)
	if err != nil {
		ms.abandon()
		closeClient()
		return nil, err
	}
	defer close(ms.ready)
	instanceID, _ := cl.OptValue(kgo.InstanceID).(string)
	balancers, _ := cl.OptValue(kgo.Balancers).([]kgo.GroupBalancer)
	responseBytes, _ := cl.OptValue(kgo.FetchMaxBytes).(int32)
	partBytes, _ := cl.OptValue(kgo.FetchMaxPartitionBytes).(int32)
	ms.partsPerResponse = int(responseBytes / max(1, partBytes))
	s.update(func() {
		ms.cl, ms.closeClient = cl, closeClient
		ms.owned.isStatic = instanceID != ""
		ms.owned.hasEagerBalancer = slices.ContainsFunc(balancers, func(b kgo.GroupBalancer) bool { return !b.IsCooperative() })
		s.current = ms
	})
	return ms, nil
}

// hooks are a membership's kgo hooks.
type hooks struct{ ms *membership }

// OnBrokerWrite notices a successful login, and the classic protocol, to which kgo may fall back from KIP-848.
func (h hooks) OnBrokerWrite(broker kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	h.ms.fetchWatch.noteRequest(broker.NodeID, kmsg.Key(key))
	h.ms.tc.NoteWrite(kmsg.Key(key))
	if key == int16(kmsg.JoinGroup) {
		h.ms.mu.Lock()
		defer h.ms.mu.Unlock()
		h.ms.owned.isClassic = true
	}
}

// OnBrokerE2E notices whether fetches are empty.
func (h hooks) OnBrokerE2E(broker kgo.BrokerMetadata, key int16, e2e kgo.BrokerE2E) {
	h.ms.fetchWatch.noteResponse(broker.NodeID, kmsg.Key(key), e2e)
}

// OnGroupManageError reports an error even while the member does not poll.
func (h hooks) OnGroupManageError(err error) {
	ms := h.ms
	if ms.ctx.Err() != nil {
		return
	}
	ms.mu.Lock()
	topics := ms.cfg.Topics
	if ms.cfg.IsRegex {
		topics = slices.Collect(maps.Keys(ms.knownIDs))
	}
	ms.mu.Unlock()
	err = sources.NameReadACL(ms.ctx, ms.tc, ms.tc.RetryLogin(err), ms.cfg.Group, topics)
	if errors.Is(err, kerr.InconsistentGroupProtocol) {
		err = fmt.Errorf("the group's members have no balancer in common: pass kgo.Balancers to ConsumerGroup with one that the others use, such as kgo.RangeBalancer(): %w", err)
	}
	ms.mu.Lock()
	ms.groupErr = err
	ms.mu.Unlock()
	f := scheduler.Failure{Op: "poll", Err: &kgo.ErrGroupSession{Err: err}}
	f.Ends = member.IsPermanent(err) || ms.IsPermanent(err)
	f.Fatal = f.Ends
	ms.report(f)
}

func (ms *membership) generation() (g generation) {
	g.memberID, g.number = ms.cl.GroupMetadata()
	return g
}

var errInterrupted = errors.New("the member has missed a rebalance, so it restarts at the group's committed offsets")

// assigned ends a rebalance, and aborts what the last owner of the new partitions has left open. kgo
// fetches their offsets afterward, which it cannot while such a transaction has some.
func (ms *membership) assigned(added map[string][]int32) {
	ms.paceRestarts()
	ms.forget(added) // kgo assigns a recreated topic again
	g := ms.generation()
	var ids []string
	ms.mu.Lock()
	isContinuous := ms.owned.enter(g)
	if !isContinuous {
		ms.abandon()
	}
	ms.isJoined, ms.joiningSince = true, time.Time{}
	if len(ms.starting) == 0 { // otherwise kgo has only restarted the session
		ms.problem = nil
	}
	for topic, indexes := range added {
		for _, i := range indexes {
			ms.starting[partitionKey{topic, i}] = time.Now()
			ids = append(ids, ms.idsOf(topic, i).Names...)
		}
	}
	if len(ms.starting) == 0 { // otherwise the same error may end this session too
		ms.groupErr = nil
	}
	ms.mu.Unlock()
	if !isContinuous {
		ms.report(scheduler.Failure{Op: "join", Err: errInterrupted})
	}
	if ms.ctx.Err() != nil {
		return
	}
	ms.post(scheduler.Rejoined{})
	if len(ids) > 0 {
		ms.adoptOrphans(added)
		sources.TakeOver(ms.ctx, ms.cfg.Client, func(ctx context.Context) ([]string, error) { return ms.mayBeOpen(ctx, ids), nil }, func(f scheduler.Failure) {
			if errors.Is(f.Err, kerr.TransactionalIDAuthorizationFailed) { // the first commit would fail too
				f = *scheduler.Ending(f.Op, 0, sources.NameIDsACL(f.Err, ms.cfg.IDPrefix))
			}
			ms.report(f)
		})
	}
}

// restartInterval is the least time between two sessions that do not get their offsets.
const restartInterval = 250 * time.Millisecond

// paceRestarts prevents a busy loop: if kgo cannot connect to fetch the offsets, it restarts a KIP-848
// session without a backoff.
func (ms *membership) paceRestarts() {
	var delay time.Duration
	ms.mu.Lock()
	if len(ms.starting) > 0 {
		delay = max(0, restartInterval-time.Since(ms.assignedAt))
	}
	ms.assignedAt = time.Now().Add(delay)
	ms.mu.Unlock()
	if delay > 0 {
		wait.Sleep(ms.ctx, delay)
	}
}

// idsOf returns a partition's transactional IDs. They are distinct because no topic name has a slash.
func (s *Source) idsOf(topic string, index int32) *sources.IDs {
	return sources.TwoIDs(fmt.Sprintf("%s/%s/%d", s.cfg.IDPrefix, topic, index))
}

// mayBeOpen leaves out the IDs that are known to have no open transaction, at the cost of one request
// for each coordinator. Brokers before Kafka 3.0 cannot tell. IDs that are known to have one come first,
// so that they do not queue behind those of an unreachable coordinator.
func (s *Source) mayBeOpen(ctx context.Context, ids []string) []string {
	ctx, cancel := context.WithTimeout(ctx, sources.CheckTimeout)
	defer cancel()
	req := request.DescribeTransactions(ids...)
	ended, open := make(map[string]bool, len(ids)), []string{}
	for _, shard := range s.cfg.Client.KgoClient().RequestSharded(ctx, req) {
		if resp, ok := shard.Resp.(*kmsg.DescribeTransactionsResponse); ok && resp != nil {
			for _, t := range resp.TransactionStates {
				isOngoing := coordinator.Description(t).IsOngoing()
				ended[t.TransactionalID] = t.ErrorCode == kerr.TransactionalIDNotFound.Code || t.ErrorCode == 0 && !isOngoing
				if t.ErrorCode == 0 && isOngoing {
					open = append(open, t.TransactionalID)
				}
			}
		}
	}
	return append(open, slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return ended[id] || slices.Contains(open, id) })...)
}

// revoked waits until the work on the partitions is committed. kgo also calls it before each join,
// without partitions if the group is cooperative. Only a cautious member waits then: others keep
// working during the join, and with KIP-848 kgo sends no heartbeat until that call returns.
func (ms *membership) revoked(partitions map[string][]int32) {
	allowed := make(chan struct{})
	ms.mu.Lock()
	owned := ms.owned.among(partitions)
	for _, a := range owned {
		a.revoking = true
	}
	e := scheduler.Revoking{Partitions: idsOf(owned), Suspend: ms.owned.isCautious(), Allow: func() { close(allowed) }}
	ms.mu.Unlock()
	if ms.ctx.Err() != nil {
		return
	}
	if ms.post(e); len(owned) > 0 || e.Suspend {
		select {
		case <-allowed:
		case <-ms.ctx.Done():
		}
	}
	ms.forget(partitions)
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if e.Suspend && ms.joiningSince.IsZero() {
		ms.joiningSince = time.Now()
	}
}

// lost drops everything. kgo names what the group has assigned last, which leaves out a revocation
// that had not begun.
func (ms *membership) lost(map[string][]int32) {
	all := make(map[string][]int32)
	ms.mu.Lock()
	if ms.isJoined = false; ms.joiningSince.IsZero() {
		ms.joiningSince = time.Now()
	}
	for key := range ms.owned.partitions {
		all[key.topic] = append(all[key.topic], key.index)
	}
	clear(ms.starting)
	ms.mu.Unlock()
	ms.forget(all)
}

// forget ends the assignments of partitions. Those of an abandoned membership end in close.
func (ms *membership) forget(partitions map[string][]int32) {
	ms.mu.Lock()
	var owned []*assignment
	if ms.ctx.Err() == nil {
		owned = ms.owned.among(partitions)
	}
	for _, a := range owned {
		delete(ms.owned.partitions, keyOf(a.id))
		ms.lastBuffered.CompareAndSwap(a, nil)
		ms.setPause(a, notPaused) // kgo would keep it paused for the next assignment
	}
	for topic, indexes := range partitions {
		for _, i := range indexes {
			delete(ms.starting, partitionKey{topic, i})
		}
	}
	ms.mu.Unlock()
	if len(owned) > 0 {
		ms.post(scheduler.Lost{Partitions: idsOf(owned)})
	}
}

// leaveLimit bounds the wait for a group that is rebalancing, or for a coordinator that is gone.
const leaveLimit = 3 * time.Second

// close leaves the group and closes the client.
func (ms *membership) close() {
	ms.mu.Lock()
	lost := scheduler.Lost{Partitions: idsOf(slices.Collect(maps.Values(ms.owned.partitions)))}
	ms.mu.Unlock()
	ms.post(lost)
	ctx, cancel := context.WithTimeout(context.Background(), leaveLimit)
	defer cancel()
	defer time.AfterFunc(leaveLimit/3, func() { close(ms.mustLeave) }).Stop()
	if err := ms.cl.LeaveGroupContext(ctx); err != nil {
		ms.report(scheduler.Failure{Op: "leave", Err: fmt.Errorf("the group may wait for this member until its session timeout: %w", err)})
	}
	if ms.postponedMu.TryLock() { // otherwise a callback of the user has not returned
		ms.runPostponed(nil)
		ms.postponedMu.Unlock()
	}
	ms.closeClient() // otherwise Close would wait for the group too
	ms.cl.Close()
	ms.post(lost) // a callback may have been about to announce them
}

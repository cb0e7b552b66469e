package group

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/wait"
)

// membership is one kgo client in the group. Source.mu guards its state, unless a comment says otherwise.
type membership struct {
	*Source
	polling
	seeking
	health

	cl          *kgo.Client
	ready       chan struct{}      // is closed when cl is set and the membership is current
	closeClient context.CancelFunc // cancels the context of cl
	// ctx is canceled when the membership is abandoned. Nothing is committed under it from then on.
	ctx     context.Context
	abandon context.CancelFunc

	fetchWatch fetchWatch  // has a lock of its own
	roundTrips roundTrips  // has a lock of its own
	sizer      *fetchSizer // has a lock of its own

	owned      ownership
	isDraining bool // kgo's OnPartitionsRevoked waits for the scheduler
	// knownIDs has the topic IDs that cl has seen. kgo keeps using a topic's first ID after it is recreated.
	knownIDs map[string][16]byte
	// stored has the committed offsets from kgo's last OffsetFetch. Only the goroutine in which kgo fetches
	// offsets uses it.
	stored map[partitionKey]storedOffset

	callbacksMu      sync.Mutex // guards pendingCallbacks, and is held while they run
	pendingCallbacks []func()   // the calls of the user's callbacks that have not run yet, oldest first
	// mustLeave is closed when the user's callbacks may no longer wait for a call of the handler, because kgo
	// leaves the group only after they have returned.
	mustLeave chan struct{}
}

// newMembership starts a kgo client, and makes it the current membership before its callbacks may run. Otherwise a
// quick join could assign a partition first. The ResumeFetch after its table's restore would then find no
// membership, and the partition would stay paused.
func (s *Source) newMembership(ctx context.Context) (*membership, error) {
	ms := &membership{
		Source:     s,
		seeking:    seeking{seeks: make(map[*assignment]seek)},
		health:     health{joiningSince: time.Now(), starting: make(map[partitionKey]time.Time)},
		ready:      make(chan struct{}),
		fetchWatch: fetchWatch{brokers: make(map[int32]brokerFetches)},
		sizer:      newFetchSizer(s.cfg.MaxBufferedBytes),
		owned:      ownership{partitions: make(map[partitionKey]*assignment)},
		knownIDs:   make(map[string][16]byte),
		mustLeave:  make(chan struct{}),
	}
	ms.ctx, ms.abandon = context.WithCancel(ctx)
	clientCtx, closeClient := context.WithCancel(context.WithoutCancel(s.cfg.Values))
	cl, err := kgo.NewClient(append(slices.Clip(s.cfg.Opts),
		kgo.WithContext(clientCtx),
		kgo.DisableAutoCommit(),
		kgo.BlockRebalanceOnPoll(),
		kgo.KeepControlRecords(),
		kgo.WithHooks(hooks{ms}),
		kgo.OnPartitionsAssigned(ms.callback(ms.assigned, s.cfg.OnAssigned, false)),
		kgo.OnPartitionsRevoked(ms.callback(ms.revoked, s.cfg.OnRevoked, true)),
		kgo.OnPartitionsLost(ms.callback(ms.lost, s.cfg.OnLost, false)),
		kgo.OnOffsetsFetched(ms.offsetsFetched),
		kgo.AdjustFetchOffsetsFn(ms.start),
	)...)
	if err != nil {
		ms.abandon()
		closeClient()
		return nil, err
	}
	defer close(ms.ready)
	ms.sizer.control(cl, s.cfg.fetchMinBytes)
	s.update(func() {
		ms.cl = cl
		ms.closeClient = closeClient
		ms.owned.isStatic = s.cfg.isStatic
		ms.owned.hasEagerBalancer = s.cfg.hasEagerBalancer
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

// OnBrokerE2E notices whether fetches are empty, how large they are, and how long they take.
func (h hooks) OnBrokerE2E(broker kgo.BrokerMetadata, key int16, e2e kgo.BrokerE2E) {
	h.ms.fetchWatch.noteResponse(broker.NodeID, kmsg.Key(key), e2e)
	if key == int16(kmsg.Fetch) {
		h.ms.sizer.noteResponse(broker.NodeID, int64(e2e.BytesRead))
		h.ms.roundTrips.noteResponse(broker.NodeID, e2e.DurationE2E())
	}
}

// OnFetchBatchRead notices how much memory a batch decodes to, and which broker has records.
func (h hooks) OnFetchBatchRead(broker kgo.BrokerMetadata, _ string, _ int32, batch kgo.FetchBatchMetrics) {
	h.ms.sizer.noteBatch(batch)
	h.ms.roundTrips.noteRecords(broker.NodeID)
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
	err = query.NameReadACL(ms.ctx, ms.tc, ms.tc.RetryLogin(err), ms.cfg.Group, topics)
	err = ms.nameMismatch(err)
	ms.mu.Lock()
	ms.groupErr = err
	ms.mu.Unlock()
	ends := member.IsPermanent(err) || ms.IsPermanent(err)
	ms.report(scheduler.Failure{Op: "poll", Fatal: ends, Ends: ends, Err: &kgo.ErrGroupSession{Err: err}})
}

// generation returns the member ID and the generation that kgo has now.
func (ms *membership) generation() (g generation) {
	g.memberID, g.number = ms.cl.GroupMetadata()
	return g
}

var errInterrupted = errors.New("the member has missed a rebalance, so it restarts at the group's committed offsets")

// assigned is kgo's OnPartitionsAssigned. It ends a rebalance, and aborts the transactions that the last owner of
// the new partitions has left open. kgo fetches their offsets afterward, which it cannot do while such a
// transaction has pending offsets for them.
func (ms *membership) assigned(added map[string][]int32) {
	ms.paceRestarts()
	ms.endAssignments(added) // kgo assigns a recreated topic again
	g := ms.generation()
	var ids []string
	ms.mu.Lock()
	isContinuous := ms.owned.enter(g)
	if !isContinuous {
		ms.abandon()
	}
	ms.isJoined = true
	ms.joiningSince = time.Time{}
	if len(ms.starting) == 0 { // otherwise kgo has only restarted the session
		ms.problem = nil
	}
	for topic, indexes := range added {
		for _, i := range indexes {
			ms.starting[partitionKey{topic, i}] = time.Now()
			ids = append(ids, ms.transactionalIDsOf(topic, i).Names...)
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
		ms.takeOver(ids)
	}
}

// restartInterval is the least time between two sessions that do not get their offsets.
const restartInterval = 250 * time.Millisecond

// paceRestarts delays a session if the last one began less than restartInterval ago and did not get its offsets. That
// prevents a busy loop: if kgo cannot connect to fetch the offsets, it restarts a KIP-848 session without a backoff.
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

// revoked is kgo's OnPartitionsRevoked. It waits until the work on the partitions is committed.
//
// kgo also calls it before each join, without partitions if the group is cooperative. Only a cautious member
// waits then. Other members keep working during the join, and with KIP-848, kgo sends no heartbeat until
// the callback returns.
func (ms *membership) revoked(partitions map[string][]int32) {
	allowed := make(chan struct{})
	ms.mu.Lock()
	owned := ms.owned.among(partitions)
	for _, a := range owned {
		a.revoking = true
	}
	e := scheduler.Revoking{Partitions: partitionIDsOf(owned), Suspend: ms.owned.isCautious(), Allow: func() { close(allowed) }}
	ms.isDraining = true
	ms.mu.Unlock()
	if ms.ctx.Err() != nil {
		return
	}
	ms.post(e)
	if len(owned) > 0 || e.Suspend {
		select {
		case <-allowed:
		case <-ms.ctx.Done():
		}
	}
	ms.endAssignments(partitions)
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.isDraining = false
	if e.Suspend && ms.joiningSince.IsZero() {
		ms.joiningSince = time.Now()
	}
}

// noteExpulsion ends the membership if the group has expelled the member during a drain. At any other time, kgo finds
// that out with its next heartbeat. A drain would never end:
//
//  1. During an outage, a commit outlasts the session timeout while kgo waits in OnPartitionsRevoked.
//  2. Each commit now fails. A dead letter is tried again and again, ahead of the results that the drain waits for.
//  3. Each attempt fences the next owner of the partitions, whose transactional IDs are the same.
//
// A time limit for failing commits was rejected. It would discard results that a member of the group can still commit.
func (ms *membership) noteExpulsion() {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if ms.isDraining {
		ms.abandon()
	}
}

// lost is kgo's OnPartitionsLost. It ends all assignments, and ignores kgo's list. That has what the group assigned
// last, so it lacks the partitions whose revocation had not begun.
func (ms *membership) lost(map[string][]int32) {
	all := make(map[string][]int32)
	ms.mu.Lock()
	ms.isJoined = false
	if ms.joiningSince.IsZero() {
		ms.joiningSince = time.Now()
	}
	for key := range ms.owned.partitions {
		all[key.topic] = append(all[key.topic], key.index)
	}
	clear(ms.starting)
	ms.mu.Unlock()
	ms.endAssignments(all)
}

// endAssignments ends the assignments of partitions, and tells the scheduler. Those of an abandoned membership end in
// close instead.
func (ms *membership) endAssignments(partitions map[string][]int32) {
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
		ms.post(scheduler.Lost{Partitions: partitionIDsOf(owned)})
	}
}

// leaveLimit bounds the wait for a group that is rebalancing, or for a coordinator that is gone.
const leaveLimit = 3 * time.Second

// close leaves the group and closes the client.
func (ms *membership) close() {
	ms.mu.Lock()
	lost := scheduler.Lost{Partitions: partitionIDsOf(slices.Collect(maps.Values(ms.owned.partitions)))}
	ms.mu.Unlock()
	ms.post(lost)
	ctx, cancel := context.WithTimeout(context.Background(), leaveLimit)
	defer cancel()
	callbacksTimer := time.AfterFunc(leaveLimit/3, func() { close(ms.mustLeave) })
	defer callbacksTimer.Stop()
	if err := ms.cl.LeaveGroupContext(ctx); err != nil {
		ms.report(scheduler.Failure{Op: "leave", Err: fmt.Errorf("the group may wait for this member until its session timeout: %w", err)})
	}
	isLocked := ms.callbacksMu.TryLock()
	if isLocked { // otherwise a callback of the user has not returned
		ms.runPendingCallbacks(nil)
		ms.callbacksMu.Unlock()
	}
	ms.closeClient() // otherwise Close would wait for the group too
	ms.cl.Close()
	ms.post(lost) // a callback may have posted Assigned for these partitions since the first time
}

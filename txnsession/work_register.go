package txnsession

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// Under TV2, a Produce adds its own partitions to the transaction, but only one leader can do so at a time. The
// coordinator still accepts a client's AddPartitionsToTxn, so the writer uses that for the partitions of
// several leaders: see internal/txn/writer/register.go.
//
// A registration never fails the transaction. Whatever it leaves out is added by its Produce, which also gets
// the error if the topic is denied or the session fenced. A request that arrives late is harmless, because
// every end of a TV2 transaction bumps the epoch.
//
// Clients may send only v3, for which the coordinator notes a pre-TV2 client. In Kafka 4.0, 4.2 and 4.4, nothing acts on
// that note: EndTxn goes by its own version, and a timeout or takeover by the cluster's.
//
// A registered partition gets a marker even if its leader never receives a write. So these are left out:
//
//   - A partition whose previous marker may be lost. An abort would erase that commit: see internal/txn/markerrepair.
//   - A partition whose leader may be dead, or that lacks half of its replicas. An abort would wait for
//     its marker, and the ID could not write to the healthy partitions meanwhile.

const (
	// screenLimit bounds the wait for leaders and for the previous markers' confirmation. It is as long as the
	// writer lets one leader delay the others.
	screenLimit = 500 * time.Millisecond
	// registerLimit bounds the request, including its retries while the previous markers are written.
	registerLimit = 2 * time.Second
	// replicasMaxAge is how long the cache is trusted that a partition lacks replicas.
	replicasMaxAge = 5 * time.Second
)

// registerBackoff keeps a broker that rejects or ignores registrations from delaying every transaction. It
// outlasts the request timeout, for which an ignored request blocks the EndTxn behind it.
var registerBackoff = wait.Doubling(15*time.Second, 5*time.Minute)

// registerFailures counts a session's consecutive failed registrations. The session's mu guards it.
type registerFailures struct {
	count   int
	retryAt time.Time // the session attempts no registration before this time
}

// registration is one call of txnInside.Register.
type registration struct {
	coordinator.Registration

	t    *transaction
	safe []partition // the partitions that have passed screen, and go into the request
}

// registerWide implements txnInside.Register. It screens the queued partitions, registers the safe ones in one
// request, and returns the standing of each.
func (t *transaction) registerWide(ctx context.Context, queued func() coordinator.Leaders) coordinator.Registration {
	r := registration{t: t}
	r.Partitions = make(map[partition]coordinator.Standing)
	hasEntered := t.enterRegistration()
	if !hasEntered {
		for key := range queued() {
			r.Partitions[key] = coordinator.LeftOut
		}
		return r.Registration
	}
	defer t.leave()
	ctx, done := wait.JoinContext(ctx, t.ctx)
	defer done()

	screening, cancel := context.WithTimeout(ctx, screenLimit)
	defer cancel()
	r.screen(screening, queued())
	if screening.Err() == nil {
		r.screen(screening, queued()) // the partitions that got a record during the first screening
	}
	if len(r.safe) > 0 {
		r.send(ctx)
	} else if screening.Err() != nil && ctx.Err() == nil {
		t.s.registrationFailed(screening.Err())
	}
	for key, standing := range r.Partitions {
		if standing == coordinator.LeftOut && (t.ctx.Err() != nil || t.suspectsMarker(key)) { // after Abort, Own rejects the write
			r.Partitions[key] = coordinator.Suspect
		}
	}
	return r.Registration
}

// enterRegistration reports whether t may register partitions. If so, Commit and Abort wait for leave.
func (t *transaction) enterRegistration() bool {
	s := t.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if !t.isUnsealedLocked() || time.Now().Before(s.registerFailures.retryAt) {
		return false
	}
	t.calls++
	t.isWide = true
	return true
}

// screen adds the partitions that may be registered to r.safe. All count as left out until send succeeds.
func (r *registration) screen(ctx context.Context, leaders coordinator.Leaders) {
	tc := r.t.s.tc
	maps.DeleteFunc(leaders, func(key partition, _ int32) bool {
		_, isScreened := r.Partitions[key]
		r.Partitions[key] = coordinator.LeftOut
		return isScreened || !isReplicated(tc, key)
	})
	confirmed := r.t.confirmMarkers(ctx, leaders)
	live := withLiveLeaders(ctx, tc, leaders) // runs concurrently with the confirmation
	r.safe = append(r.safe, confirmed(live)...)
}

// isReplicated reports whether the cache shows a leader and a majority of replicas in sync.
func isReplicated(tc *transport.Client, key partition) bool {
	topic := tc.CachedTopic(key.Topic)
	if topic == nil || int(key.Index) >= len(topic.Partitions) {
		return false
	}
	p := topic.Partitions[key.Index]
	if p.LacksMajority && time.Since(topic.At) > replicasMaxAge {
		tc.RefreshTopics(key.Topic) // no error announces a replica's return
	}
	return p.Leader >= 0 && !p.LacksMajority
}

// withLiveLeaders returns the partitions whose leaders are alive. It queries, concurrently, those that
// have not responded recently.
func withLiveLeaders(ctx context.Context, tc *transport.Client, leaders coordinator.Leaders) (live []partition) {
	unheard := make(map[int32]map[string][]int32) // the partitions of the leaders that must be queried, by leader
	for key, node := range leaders {
		switch {
		case unheard[node] != nil:
			unheard[node][key.Topic] = append(unheard[node][key.Topic], key.Index)
		case tc.TrustsLeader(node, key.Topic, key.Index):
			live = append(live, key)
		default:
			unheard[node] = map[string][]int32{key.Topic: {key.Index}}
		}
	}
	var mu sync.Mutex
	var queries sync.WaitGroup
	for node, partitions := range unheard {
		queries.Go(func() {
			led := tc.LedBy(ctx, node, partitions)
			mu.Lock()
			defer mu.Unlock()
			for topic, parts := range partitions {
				for _, part := range parts {
					if slices.Contains(led[topic], part) {
						live = append(live, partition{Topic: topic, Index: part})
					}
				}
			}
		})
	}
	queries.Wait()
	return live
}

// send registers r.safe, and sets their standings.
func (r *registration) send(ctx context.Context) {
	t, s := r.t, r.t.s
	res := r.request(ctx)
	t.recordWorkInDoubt(res)
	rejected, _ := rejectedPartitions(res)
	switch {
	case res.Err == nil:
		for _, key := range r.safe {
			r.Partitions[key] = coordinator.Registered
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		t.setRegisteredLocked()
		s.registerFailures = registerFailures{}
	case ctx.Err() != nil: // an interruption does not count as a failure
	case res.Code == kerr.TopicAuthorizationFailed.Code, res.Code == kerr.UnknownTopicOrPartition.Code:
		// One rejected partition fails the whole request. The others may be registered without it.
		others := slices.DeleteFunc(slices.Clone(r.safe), func(key partition) bool { return rejected[key] != nil })
		if len(others) < len(r.safe) {
			for _, key := range others {
				r.Partitions[key] = coordinator.NotAttempted
			}
		}
	default:
		s.registrationFailed(res.Err)
	}
}

// request sends AddPartitionsToTxn for r.safe, and sets r.Took. It retries only while the coordinator is busy with
// this ID. Any other failure may be the first sign of an outage, after which the partitions are no longer known to
// be safe.
func (r *registration) request(ctx context.Context) transport.Result {
	ctx, cancel := context.WithTimeout(ctx, registerLimit)
	defer cancel()
	s := r.t.s
	sentAt := time.Now()
	call := coordinator.AddPartitions(s.id, r.t.ident, r.safe, sentAt)
	call.WriteOnce = true
	call.StopIf = func(res transport.Result) bool { return !errors.Is(res.Err, kerr.ConcurrentTransactions) }
	call.Before = func(context.Context) error {
		sentAt = time.Now()
		return nil
	}
	res := s.lane.Do(ctx, call)
	r.Took = time.Since(sentAt)
	if res.Err != nil && ctx.Err() == nil && res.Class.Retries() {
		s.tc.NoteRetry(transport.Retry{Key: int16(kmsg.AddPartitionsToTxn), Err: res.Err})
	}
	return res
}

// registrationFailed logs and counts a failed registration. From the second consecutive failure on, it suspends
// registrations for a while. The first is usually a coordinator that has moved.
func (s *Session) registrationFailed(err error) {
	s.tc.Logger().Log(kgo.LogLevelInfo, "could not register partitions in one request; writing to one leader at a time", "transactional_id", s.id, "err", err)
	s.mu.Lock()
	defer s.mu.Unlock()
	f := &s.registerFailures
	f.count++
	if f.count > 1 {
		f.retryAt = time.Now().Add(registerBackoff.After(f.count - 1))
	}
}

package main

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

// site is the service on a real cluster, with a user and topics of its own.
type site struct {
	*testing.T
	*running
	cluster *kafkatest.Cluster
	cfg     config
	user    string
}

// newSite starts a service whose orders have one partition on each node, without replicas.
func newSite(t *testing.T, cluster *kafkatest.Cluster, name string) *site {
	t.Helper()
	ctx := t.Context()
	s := &site{T: t, cluster: cluster, user: name}
	s.cfg = config{kafka: cluster.UserOpts(name), instance: name, topics: topics{name + "-orders", name + "-payments"}}
	require.NoError(t, cluster.AddUser(ctx, name))
	require.NoError(t, cluster.CreateUnreplicatedTopic(ctx, s.cfg.topics.orders, 1, 2, 3))
	require.NoError(t, cluster.CreateTopic(ctx, s.cfg.topics.payments, 3))
	require.NoError(t, cluster.Allow(ctx, name, kmsg.ACLResourceTypeTransactionalId, "checkout-"+name+"-*", kmsg.ACLOperationWrite))
	for _, topic := range []string{s.cfg.topics.orders, s.cfg.topics.payments} {
		require.NoError(t, cluster.Allow(ctx, name, kmsg.ACLResourceTypeTopic, topic, kmsg.ACLOperationWrite))
	}
	s.running = s.startInstance()
	s.awaitSuccess()
	return s
}

func (s *site) startInstance() *running {
	s.Helper()
	r, err := start(context.WithoutCancel(s.Context()), s.cfg)
	require.NoError(s, err)
	s.Cleanup(func() { _ = r.stop() }) // some tests leave the cluster unreachable
	return r
}

// awaitSuccess returns when orders succeed. Those of a cluster that has just started can miss their deadline.
func (s *site) awaitSuccess() {
	s.Helper()
	require.Eventually(s, func() bool { return len(s.observe(10, "tea").failures) == 0 }, time.Minute, time.Millisecond)
}

// signs is what an operator can see without the log.
type signs struct {
	failures []string // the bodies of the responses
	metrics  string   // all scrapes during the load
	probe    response
}

// observe sends n orders, 20 ms apart, and scrapes the metrics until all have a response.
func (s *site) observe(n int, item string) (seen signs) {
	var mu sync.Mutex
	var requests sync.WaitGroup
	done := make(chan struct{})
	go func() {
		defer close(done)
		pace := time.Tick(20 * time.Millisecond)
		for id := range n {
			<-pace
			requests.Go(func() {
				r, err := s.order(s.Context(), fmt.Sprint(id), item)
				mu.Lock()
				defer mu.Unlock()
				if assert.NoError(s, err) && r.status != http.StatusCreated {
					seen.failures = append(seen.failures, r.body)
				}
			})
		}
		requests.Wait()
	}()
	var scrapes strings.Builder
	for isDone, pace := false, time.Tick(250*time.Millisecond); !isDone; {
		select {
		case <-done:
			isDone = true
		case <-pace:
		}
		r, err := s.get(s.Context(), "/metrics")
		assert.NoError(s, err)
		scrapes.WriteString(r.body)
	}
	seen.metrics = scrapes.String()
	var err error
	seen.probe, err = s.get(s.Context(), "/readyz")
	assert.NoError(s, err)
	return seen
}

// requireErrors requires that there are failures, and that each matches the pattern.
func (s *site) requireErrors(seen signs, pattern string) {
	s.Helper()
	require.NotEmpty(s, seen.failures)
	s.Logf("%d failures, such as: %s", len(seen.failures), seen.failures[len(seen.failures)-1])
	for _, text := range seen.failures {
		require.Regexp(s, pattern, text)
	}
}

// wasPositive reports whether a series that matches the pattern was above 0 in any scrape.
func (seen signs) wasPositive(pattern string) bool {
	return regexp.MustCompile(`(?m)^` + pattern + `.* [1-9]\S*$`).MatchString(seen.metrics)
}

const (
	failedCalls = `ktxn_publisher_calls_total.*result="not_committed"`
	anyStall    = `ktxn_publisher_stalled`
)

// The signs are those of the table under KtxnPublishFailing in docs/runbooks.md.
func TestOperatorCanTellFailuresApart(t *testing.T) {
	spec := kafkatest.ThreeNodes()
	spec.Secure = true
	cluster := kafkatest.Own(t, spec)

	t.Run("missing ACL", func(t *testing.T) {
		s := newSite(t, cluster, "acl")
		require.NoError(t, cluster.Revoke(t.Context(), s.user, kmsg.ACLResourceTypeTopic, s.cfg.topics.payments, kmsg.ACLOperationWrite))
		seen := s.observe(20, "tea")
		s.requireErrors(seen, `not placed: .*missing WRITE ACL on topic "acl-payments"`)
		require.True(t, seen.wasPositive(failedCalls))
		require.False(t, seen.wasPositive(`ktxn_publisher_calls_total.*result="rejected"`))
		require.Equal(t, http.StatusOK, seen.probe.status)
	})

	t.Run("takeover", func(t *testing.T) {
		s := newSite(t, cluster, "takeover")
		s.startInstance()
		seen := s.observe(20, "tea")
		s.requireErrors(seen, `another session has taken over checkout-takeover-`)
		require.True(t, seen.wasPositive(`ktxn_pool_fenced`))
		require.Equal(t, http.StatusServiceUnavailable, seen.probe.status)
		require.Contains(t, seen.probe.body, "taken over")
	})

	t.Run("overload", func(t *testing.T) {
		s := newSite(t, cluster, "overload")
		s.limitProduceRate(200_000)
		item := make([]byte, 50_000)
		_, _ = rand.Read(item) // so that compression does not help; Read never fails
		seen := s.observe(500, hex.EncodeToString(item))
		s.requireErrors(seen, `exceeds a quota|queued behind`)
		require.True(t, seen.wasPositive(`ktxn_publisher_waiters.*reason="queue"`))
		require.Equal(t, http.StatusOK, seen.probe.status)
	})

	s := newSite(t, cluster, "outage")
	t.Run("offline partition", func(t *testing.T) {
		s.T = t
		require.NoError(t, cluster.Kill(3))
		const offline = `partition 2 of topic "outage-orders" has stalled; last attempt: .*LEADER_NOT_AVAILABLE`
		var seen signs
		hasSettled := func() bool { // until the broker's session has expired, its coordinators and leaders are missing too
			seen = s.observe(30, "tea")
			return len(regexp.MustCompile(offline).FindAllString(strings.Join(seen.failures, ""), -1)) == len(seen.failures)
		}
		require.Eventually(t, hasSettled, 2*time.Minute, time.Millisecond)
		s.requireErrors(seen, offline)
		require.Less(t, len(seen.failures), 30, "orders for the other partitions succeed")
		require.True(t, seen.wasPositive(anyStall+`{partition="2",publisher="checkout-outage",topic="outage-orders"}`))
		require.Equal(t, http.StatusOK, seen.probe.status)
	})

	t.Run("all brokers down", func(t *testing.T) {
		s.T = t
		require.NoError(t, cluster.Kill(1))
		require.NoError(t, cluster.Kill(2))
		seen := s.observe(100, "tea")
		s.requireErrors(seen, `no broker is reachable: .*connection refused`)
		require.Len(t, seen.failures, 100)
		require.True(t, seen.wasPositive(`ktxn_request_retries_total`))
		require.Equal(t, http.StatusOK, seen.probe.status)
	})
}

// limitProduceRate gives the site's user a quota, in bytes per second and broker.
func (s *site) limitProduceRate(bytes float64) {
	s.Helper()
	admin, err := kgo.NewClient(s.cluster.Opts()...)
	require.NoError(s, err)
	defer admin.Close()
	results, err := kadm.NewClient(admin).AlterClientQuotas(s.Context(), []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "user", Name: &s.user}},
		Ops:    []kadm.AlterClientQuotaOp{{Key: "producer_byte_rate", Value: bytes}},
	}})
	require.NoError(s, err)
	require.NoError(s, results[0].Err)
}

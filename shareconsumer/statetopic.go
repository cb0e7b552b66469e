package shareconsumer

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Kafka assigns a partition only after it has stored the group's state for it in an internal topic. If the cluster has
// too few brokers to create that topic, the heartbeats succeed and never bring an assignment.

const (
	stateTopic         = "__share_group_state"
	stateFactorSetting = "share.coordinator.state.topic.replication.factor"
	defaultStateFactor = 3

	// stateCheckInterval is how long a member goes without partitions before each check.
	stateCheckInterval = 5 * time.Second
	// stateGuessAfter is how long it goes without them before it blames the topic although a missing ACL hides some of
	// the evidence. A healthy cluster can take many seconds to create the topic.
	stateGuessAfter = 30 * time.Second
)

// stateTopicWatch finds out whether the state topic is why a member has no partitions. protocol.mu guards it.
type stateTopicWatch struct {
	since   time.Time // when the member began to wait for partitions; zero if it does not wait
	checkAt time.Time // when the next check is due
	err     error     // the result of the last check in this wait
}

// watchStateTopic starts a check if one is due. It is called after each successful heartbeat. mu is held.
func (pr *protocol) watchStateTopic() {
	w := &pr.stateTopic
	awaitsPartitions := len(pr.assignment) == 0 && len(pr.topics) > 0
	switch {
	case !awaitsPartitions, pr.cachedTopicError() != nil: // a missing topic has no partitions to assign
		*w = stateTopicWatch{}
	case w.since.IsZero():
		w.since = time.Now()
		w.checkAt = time.Now().Add(stateCheckInterval)
	case !time.Now().Before(w.checkAt):
		w.checkAt = time.Now().Add(stateCheckInterval)
		mayGuess := time.Since(w.since) >= stateGuessAfter
		pr.work.Go(func() { pr.reportStateTopic(mayGuess) })
	}
}

// reportStateTopic checks the topic, and has the next Poll return any error. mu is not held.
func (pr *protocol) reportStateTopic(mayGuess bool) {
	ctx, cancel := context.WithTimeout(pr.closing, query.CheckTimeout)
	defer cancel()
	err := checkStateTopic(ctx, pr.tc, mayGuess)
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	hasWaitEnded := pr.stateTopic.since.IsZero()
	if hasWaitEnded {
		return
	}
	pr.stateTopic.err = err
	if err != nil {
		pr.pollErr = err
		pr.wakeWaiters()
	}
}

// checkStateTopic returns an error if the cluster has too few brokers to create the state topic. If a request gets no
// response, it returns nil. So it does if an ACL is missing, unless mayGuess is set.
func checkStateTopic(ctx context.Context, tc *transport.Client, mayGuess bool) error {
	exists, err := query.TopicExists(ctx, tc, stateTopic)
	isHidden := errors.Is(err, kerr.TopicAuthorizationFailed)
	isMissing := err == nil && !exists
	if !isMissing && !isHidden {
		return nil
	}
	brokers, _ := tc.Brokers(ctx)
	if len(brokers) == 0 {
		return nil
	}
	node := brokers[0]
	settings, err := query.DescribeConfigs(ctx, tc, transport.Node(node), kmsg.ConfigResourceTypeBroker, strconv.Itoa(int(node)), stateFactorSetting)
	replicas, _ := settings.Int(stateFactorSetting)
	factor := fmt.Sprintf("%s is %d", stateFactorSetting, replicas)
	isDenied := errors.Is(err, kerr.ClusterAuthorizationFailed)
	if isDenied {
		replicas = defaultStateFactor
		factor = fmt.Sprintf("%s is %d by default", stateFactorSetting, replicas)
	}
	if replicas <= int64(len(brokers)) {
		return nil
	}
	cannot := "cannot"
	if isHidden || isDenied {
		if !mayGuess {
			return nil
		}
		cannot = "probably cannot"
	}
	return fmt.Errorf("the group assigns no partitions, because Kafka %s create %s: %s, but the number of live brokers is %d; "+
		"start more brokers, or lower that setting and share.coordinator.state.topic.min.isr", cannot, stateTopic, factor, len(brokers))
}

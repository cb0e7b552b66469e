package check

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/netclient"
)

// versions holds what each broker advertises.
type versions []*transport.NodeVersions

func (all versions) have(key kmsg.Key, version int16) bool {
	return !slices.ContainsFunc(all, func(v *transport.NodeVersions) bool { return v.MaxVersion(int16(key)) < version })
}

func (c *checker) checkCluster(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*requestTimeout)
	defer cancel()
	c.brokers, err = c.tc.Brokers(ctx)
	if err != nil {
		return fmt.Errorf("listing the brokers: %w", err)
	}
	if len(c.brokers) == 0 {
		return errors.New("the cluster reports no brokers")
	}
	var all versions
	for _, node := range c.brokers {
		v, err := c.tc.NodeVersions(ctx, node, true)
		if err != nil {
			return fmt.Errorf("cannot tell what the cluster supports while broker %d does not respond: %w", node, err)
		}
		all = append(all, v)
	}
	supports := make(map[netclient.Capability]bool)
	for _, k := range []netclient.Capability{
		netclient.TransactionsV2, netclient.TwoPhaseCommit, netclient.KeepPrepared, netclient.TxnHeartbeat, netclient.ShareGroups, netclient.TxnShareAcks,
	} {
		supports[k], err = c.nc.Supports(ctx, k)
		if err != nil {
			return fmt.Errorf("cannot tell whether the cluster supports %s: %w", k, err)
		}
	}
	c.hasShareAcks = supports[netclient.TxnShareAcks]
	// Only the broker itself knows its static settings.
	settings, settingsErr := query.DescribeConfigs(ctx, c.tc, transport.Node(c.brokers[0]), kmsg.ConfigResourceTypeBroker, strconv.Itoa(int(c.brokers[0])))
	if errors.Is(settingsErr, kerr.ClusterAuthorizationFailed) {
		settingsErr = errors.New("missing DESCRIBE_CONFIGS ACL on the cluster")
	}

	c.checkTransactions(ctx, all, settings)
	c.feature("txnloop on consumer groups", all.have(kmsg.TxnOffsetCommit, 3), c.Group != "" && !c.Share, "needs Kafka 2.5", "")
	c.feature("describing transactions", all.have(kmsg.DescribeTransactions, 0), false, "needs Kafka 3.0", "")
	c.feature("transaction version 2", supports[netclient.TransactionsV2], false,
		fmt.Sprintf("transaction.version is %d; needs Kafka 4.0", all[0].Feature("transaction.version")),
		c.enable("transaction.version=2", all.have(kmsg.EndTxn, 5)))
	c.checkTwoPhaseCommit(supports[netclient.TwoPhaseCommit], settings, settingsErr)
	const unreleased = "not in any Kafka release"
	c.feature("keeping prepared transactions", supports[netclient.KeepPrepared], false, unreleased, "")
	c.feature("transaction heartbeats", supports[netclient.TxnHeartbeat], false, unreleased, "")
	c.checkShareGroups(ctx, supports[netclient.ShareGroups], all, settings)
	c.feature("share groups with a claim log", supports[netclient.ShareGroups] && supports[netclient.TransactionsV2] && all.have(kmsg.ShareAcknowledge, 2),
		c.Share && !c.hasShareAcks, "needs Kafka 4.2, share groups and transaction version 2", "")
	c.feature("transactional acknowledgements", c.hasShareAcks, false, unreleased+"; use a claim log", "")

	// Every broker has just responded, so this waits for nothing. Without an ID, it looks up no coordinator.
	c.mayLoseMarkers = c.tc.MayLoseMarkers(ctx, "")
	if c.mayLoseMarkers {
		c.add("lost markers", Warning, "a broker runs Kafka 4.3 or later; 4.3 and 4.4 lose the marker of a partition without a leader",
			"replicate every topic, restart one broker at a time, and run ktxn hanging after an outage")
	} else {
		c.add("lost markers", OK, "no broker runs Kafka 4.3, which introduced the bug, or a later release", "")
	}
	return nil
}

// enable returns the fix for a feature that is off. Kafka rejects the command until every broker has the feature.
func (c *checker) enable(feature string, brokersHaveIt bool) string {
	if !brokersHaveIt {
		return "upgrade the brokers, and check again"
	}
	return c.tools.Command("kafka-features.sh", "upgrade", "--feature", feature)
}

func (c *checker) feature(name string, supported, required bool, needs, fix string) {
	switch {
	case supported:
		c.add(name, OK, "", "")
	case required:
		c.add(name, Missing, needs, fix)
	default:
		c.add(name, Unsupported, needs, fix)
	}
}

func (c *checker) checkTransactions(ctx context.Context, all versions, settings query.Settings) {
	const name, limit = "transactions", "transaction.max.timeout.ms"
	const loopTimeoutMillis = 40_100 // with txnloop's default options
	shortage := c.brokerShortage(ctx, "__transaction_state", "transaction.state.log.replication.factor", settings)
	timeout, hasTimeout := settings.Int(limit)
	switch {
	case !all.have(kmsg.EndTxn, 0):
		c.add(name, Missing, "needs Kafka 0.11", "")
	case shortage != "":
		c.add(name, Missing, "the transaction log cannot be created: "+shortage, "start more brokers, or lower that setting and transaction.state.log.min.isr")
	case hasTimeout && timeout < loopTimeoutMillis:
		c.add(name, Warning, fmt.Sprintf("%s is %d, below a loop's default timeout of %d", limit, timeout, loopTimeoutMillis), "raise it, or lower txnloop.HandlerTimeout")
	default:
		c.add(name, OK, "", "")
	}
}

func (c *checker) checkShareGroups(ctx context.Context, advertised bool, all versions, settings query.Settings) {
	const name, stateTopic = "share groups", "__share_group_state"
	if !advertised {
		c.feature(name, false, c.Share, "needs Kafka 4.2", c.enable("share.version=1", all.have(kmsg.ShareFetch, 1)))
		return
	}
	shortage := c.brokerShortage(ctx, stateTopic, "share.coordinator.state.topic.replication.factor", settings)
	c.feature(name, shortage == "", c.Share, stateTopic+" cannot be created: "+shortage,
		"start more brokers, or lower that setting and share.coordinator.state.topic.min.isr")
}

// brokerShortage returns why there are too few brokers to create an internal topic, whose replication factor is the
// setting named factor. It returns "" if there are enough, the topic exists, or it cannot tell.
func (c *checker) brokerShortage(ctx context.Context, topic, factor string, settings query.Settings) string {
	replicas, _ := settings.Int(factor)
	if replicas <= int64(len(c.brokers)) {
		return ""
	}
	if !errors.Is(c.describeTopic(ctx, topic).err, kerr.UnknownTopicOrPartition) {
		return ""
	}
	return fmt.Sprintf("%s is %d, but the number of live brokers is %d", factor, replicas, len(c.brokers))
}

func (c *checker) checkTwoPhaseCommit(advertised bool, settings query.Settings, settingsErr error) {
	const name, enable = "two-phase commit", "transaction.two.phase.commit.enable"
	switch enabled := settingOf(settings, enable); {
	case !advertised:
		c.add(name, Unsupported, "needs Kafka 4.1 with unstable.api.versions.enable and "+enable, "")
	case settingsErr != nil:
		c.add(name, Unverified, fmt.Sprintf("the brokers have the request, but cannot read %s: %v", enable, settingsErr), "")
	case enabled == "":
		c.add(name, Unverified, "the brokers have the request, but do not report "+enable, "")
	case enabled != "true":
		c.add(name, Unsupported, enable+" is "+enabled, "set it to true on all brokers")
	default:
		c.add(name, OK, "", "")
	}
}

package once

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
)

const (
	inputTopic  = "once-input"
	outputTopic = "once-output"
	claimTopic  = "once-claims"
	group       = "once"

	workers = 4
	// partitions is less than workers, or no two workers would compete for a record.
	partitions = 2
	lock       = 2 * time.Second
)

// transactionalID returns the id that all processes of a worker use, one after another.
func transactionalID(worker int) string { return fmt.Sprintf("once-%d", worker) }

// Spec returns the cluster for a run: Kafka 4.2.0 or later, with 1 or 3 nodes.
func Spec(version string, nodes int) kafkatest.Spec {
	spec := kafkatest.Latest()
	spec.Version, spec.Nodes = version, nodes
	settings := []string{
		fmt.Sprintf("group.share.record.lock.duration.ms=%d", lock.Milliseconds()),
		"group.share.session.timeout.ms=4000",
		"group.share.heartbeat.interval.ms=500",
		"transaction.abort.timed.out.transaction.cleanup.interval.ms=1000",
		"broker.session.timeout.ms=3000",
		// With the default, the records of one stopped worker would soon leave the others idle.
		"group.share.partition.max.record.locks=10000",
		// Each fault uses up deliveries, and a record without any left has no output. Kafka
		// allows no more here.
		"group.share.delivery.count.limit=10",
		// The leaders of partition 0 are then the group's coordinator and its share coordinator.
		"offsets.topic.num.partitions=1",
		"share.coordinator.state.topic.num.partitions=1",
	}
	if hasGroupLimits(version) {
		settings = append(settings, "group.share.max.partition.max.record.locks=10000", "group.share.max.delivery.count.limit=25")
	}
	spec.Overrides = strings.Join(settings, "\n")
	return spec
}

// hasGroupLimits reports whether a group can have limits of its own, as from Kafka 4.3 on.
func hasGroupLimits(version string) bool { return !strings.HasPrefix(version, "4.2.") }

func groupSettings(version string) map[string]string {
	settings := map[string]string{"share.auto.offset.reset": "earliest"}
	if hasGroupLimits(version) {
		settings["share.delivery.count.limit"] = "25"
	}
	return settings
}

// setUp creates the topics and configures the group.
func (r *run) setUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for _, topic := range []string{inputTopic, outputTopic} {
		if err := r.c.CreateTopic(ctx, topic, partitions); err != nil {
			return err
		}
	}
	nc, err := netclient.New(r.c.Opts()...)
	if err != nil {
		return err
	}
	defer nc.Close()
	if err := shareconsumer.SetGroupConfig(ctx, nc, group, groupSettings(r.c.Spec().Version)); err != nil || r.cfg.NoClaimLog {
		return err
	}
	return shareconsumer.CreateClaimLog(ctx, nc, claimTopic, nil)
}

package outbox

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/logtopic"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/member"
)

// keepReceiptsFor is how old a backup may be for a relay to continue after its restore. Compaction keeps the
// last receipt forever, which is enough after a crash.
const keepReceiptsFor = 7 * 24 * time.Hour

const compactionLag = "min.compaction.lag.ms"

// ensureReceiptsTopic creates the topic if it is missing, and checks it once. With kgo.AllowAutoTopicCreation,
// the producer would create it with the wrong configs.
func (w *worker) ensureReceiptsTopic(ctx context.Context) error {
	for attempt := 1; ; attempt++ {
		exists, err := query.TopicExists(ctx, w.tc, w.name)
		switch {
		case err != nil:
		case !exists:
			w.isTopicSound = false
			err = w.createReceiptsTopic(ctx)
			if err == nil {
				err = w.checkReceiptsTopic(ctx)
			}
		case !w.isTopicSound:
			err = w.checkReceiptsTopic(ctx)
		}
		// Some brokers may not know a new topic yet.
		if member.IsAny(err, kerr.UnknownTopicOrPartition, kerr.LeaderNotAvailable) {
			mayRetry := logtopic.Backoff.Sleep(ctx, attempt)
			if mayRetry {
				continue
			}
		}
		return transport.DeniedTopic(err, kmsg.ACLOperationWrite, w.name)
	}
}

// checkName fails if the relay's name is evidently that of another topic. Once the name is stored, correcting
// it takes a Reset.
func (w *worker) checkName(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, min(w.cfg.timeout/4, 2*time.Second))
	defer cancel()
	if err := w.checkReceiptsTopic(ctx); errors.Is(err, ErrConfig) {
		return err
	}
	return nil
}

func (w *worker) createReceiptsTopic(ctx context.Context) error {
	replicas, configs, err := logtopic.Plan(ctx, w.tc)
	if err != nil {
		return err
	}
	configs["cleanup.policy"] = "compact"
	configs[compactionLag] = strconv.FormatInt(keepReceiptsFor.Milliseconds(), 10)
	if _, err := logtopic.Create(ctx, w.tc, w.name, 1, replicas, configs); err != nil {
		var settings []string
		for _, name := range slices.Sorted(maps.Keys(configs)) {
			settings = append(settings, name+"="+configs[name])
		}
		return fmt.Errorf("cannot create the receipts' topic; have it created with one partition and the configs %s: %w", strings.Join(settings, ", "), err)
	}
	return nil
}

// checkReceiptsTopic returns ErrConfig if the topic is unfit for receipts, and sets isTopicSound if it passes. A topic
// whose configs the ACLs hide passes with a warning.
func (w *worker) checkReceiptsTopic(ctx context.Context) error {
	err := logtopic.Check(ctx, w.tc, w.name, func(configs map[string]string) error {
		err := checkReceiptsConfigs(configs)
		lag, parseErr := strconv.ParseInt(configs[compactionLag], 10, 64)
		isLagShort := parseErr == nil && lag < keepReceiptsFor.Milliseconds()
		if err == nil && isLagShort {
			w.log(kgo.LogLevelWarn, "the receipts' topic has a "+compactionLag+" below seven days; after a restore of an older backup, the relay cannot continue", compactionLag, lag)
		}
		return err
	})
	if errors.Is(err, logtopic.ErrConfigsHidden) {
		w.log(kgo.LogLevelWarn, "cannot verify that the receipts' topic has cleanup.policy=compact: missing DESCRIBE_CONFIGS ACL on the topic")
		err = nil
	}
	if _, ok := errors.AsType[*logtopic.DefectError](err); ok {
		return fmt.Errorf("%w: the topic with the relay's name is unfit for its receipts, so correct it or choose another name: %w", ErrConfig, err)
	}
	w.isTopicSound = err == nil
	return err
}

// checkReceiptsConfigs rejects the configs with which receipts could be lost. It accepts any that the broker does not report.
func checkReceiptsConfigs(configs map[string]string) error {
	if policy, ok := configs["cleanup.policy"]; ok && policy != "compact" {
		return fmt.Errorf("cleanup.policy must be compact; it is %s, and the last receipt would expire", policy)
	}
	if strings.EqualFold(configs["unclean.leader.election.enable"], "true") {
		return errors.New("unclean.leader.election.enable must be false, since an unclean election loses receipts")
	}
	return nil
}

package claimlog

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/logtopic"
	"github.com/ktxn/ktxn/internal/kafka/query"
)

// check returns an ErrConfig if the topic may lose claims.
func (l *Log) check(ctx context.Context) error {
	err := logtopic.Check(ctx, l.tc, l.topic, checkConfigs)
	defect, isDefective := errors.AsType[*logtopic.DefectError](err)
	switch {
	case errors.Is(err, logtopic.ErrConfigsHidden):
		l.tc.Logger().Log(kgo.LogLevelWarn, "cannot verify the claim log's configuration: missing DESCRIBE_CONFIGS ACL on the topic", "topic", l.topic, "err", err)
	case isDefective && defect.Partitions > 0:
		return fmt.Errorf("%w: topic %q has %d partitions, but all claims must be in one: call CreateClaimLog with another name", ErrConfig, l.topic, defect.Partitions)
	case isDefective:
		return fmt.Errorf("%w: %w", ErrConfig, err)
	case err != nil:
		return l.explain("checking", err)
	}
	return nil
}

// CheckWrite returns an ErrConfig if the member may not write to the log. Found at its first commit, that would end it
// with records in hand, and each restart would increment their delivery count.
//
// It reads the authorized operations from Metadata, because a test write would leave a record at each start. Only
// an explicit denial fails the check, so a broker that omits the operations passes.
func (l *Log) CheckWrite(ctx context.Context) error {
	err := query.Require(ctx, l.tc, kmsg.ACLOperationWrite, l.topic)
	if errors.Is(err, kerr.TopicAuthorizationFailed) {
		return denied(err)
	}
	return err
}

// checkConfigs returns an error for the first topic config that could lose claims. Configs that
// the broker does not report have their defaults.
func checkConfigs(configs map[string]string) error {
	for _, want := range []struct{ name, value, why string }{
		{"cleanup.policy", "delete", "compaction deletes claims"},
		{"retention.ms", "-1", "claims must not expire: only those covered by a checkpoint may be deleted"},
		{"retention.bytes", "-1", "claims must not expire: only those covered by a checkpoint may be deleted"},
		{"unclean.leader.election.enable", "false", "an unclean election loses claims"},
	} {
		if have, ok := configs[want.name]; ok && !strings.EqualFold(have, want.value) {
			return fmt.Errorf("set %s to %s; it is %s, and %s", want.name, want.value, have, want.why)
		}
	}
	return nil
}

package groupconfig

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// ErrNotSetUp means that a group may still have a risky default, and that SetUp cannot replace it.
var ErrNotSetUp = errors.New("the share group is not set up")

// RiskyDefault is a setting of a share group whose default makes the group skip records or deliver aborted ones.
type RiskyDefault struct {
	Name     string
	standard string // Kafka's default value
	Safe     string // the value that SetUp stores if nobody has chosen one
}

var (
	// Start is where a group begins in a partition that it has not read yet.
	Start          = RiskyDefault{"share.auto.offset.reset", Latest, Earliest}
	isolationLevel = RiskyDefault{"share.isolation.level", ReadUncommitted, ReadCommitted}
	// RiskyDefaults lists the settings that SetUp replaces.
	RiskyDefaults = []RiskyDefault{Start, isolationLevel}
)

// IsChosen reports whether the setting differs from Kafka's default, or is set on the group itself.
func (d RiskyDefault) IsChosen(settings query.Settings) bool {
	setting := settings[d.Name]
	if setting.Value == nil {
		return false
	}
	return *setting.Value != d.standard || setting.Source == kmsg.ConfigSourceGroupConfig
}

// settingsDelay is how long a broker may take to learn of a setting.
const settingsDelay = 2 * time.Second

// SetUp replaces the risky defaults that nobody has chosen. It must precede a member's join, since the first fetch
// fixes where the group starts.
//
// An administrator or another member may have just chosen them, so it returns an ErrNotSetUp only after settingsDelay.
func SetUp(ctx context.Context, tc *transport.Client, group string) error {
	waiting := transport.NewWaitLog(tc.Logger(), "the share group's settings")
	began := time.Now()
	for {
		settings, err := NewReader(tc, group).Describe(ctx)
		switch {
		case errors.Is(err, kerr.GroupAuthorizationFailed):
			return explainHidden(ctx, tc, group, err)
		case settings != nil && kerr.IsRetriable(err):
			waiting.Failed(err, "group", group)
		case err != nil:
			return fmt.Errorf("reading the settings of the share group: %w", explainUnsupported(ctx, tc, err))
		default:
			err = replaceDefaults(ctx, tc, group, settings)
			if !errors.Is(err, ErrNotSetUp) || time.Since(began) > settingsDelay {
				return err
			}
		}
		if !wait.Sleep(ctx, 100*time.Millisecond) {
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

// explainHidden returns the error for a group whose settings may not be read. If the user may not read the group
// either, that is the ACL to name.
func explainHidden(ctx context.Context, tc *transport.Client, group string, denied error) error {
	if _, err := query.ShareGroupOffsets(ctx, tc, group, nil); err != nil {
		return err
	}
	return fmt.Errorf("%w, as far as this member can tell: grant it the ACL, or have an administrator run %s and then set AssumeGroupIsSetUp: %w",
		ErrNotSetUp, commandFor(RiskyDefaults), transport.DeniedGroup(denied, kmsg.ACLOperationDescribeConfigs, group))
}

// replaceDefaults stores the safe value of each risky default that is not chosen in settings.
func replaceDefaults(ctx context.Context, tc *transport.Client, group string, settings query.Settings) error {
	var unchosen []RiskyDefault
	configs := make(map[string]string)
	for _, d := range RiskyDefaults {
		if !d.IsChosen(settings) {
			unchosen = append(unchosen, d)
			configs[d.Name] = d.Safe
		}
	}
	if len(unchosen) == 0 {
		return nil
	}
	if !Start.IsChosen(settings) {
		hasProgress, err := query.ShareGroupHasProgress(ctx, tc, group)
		if err != nil {
			return explainUnsupported(ctx, tc, err)
		}
		if hasProgress {
			return fmt.Errorf("%w: it has progress but no chosen start, and earliest would deliver the whole history of any partition that it has not read yet; "+
				"choose with SetGroupConfig or %s, and write latest for earliest to skip that history", ErrNotSetUp, commandFor(unchosen))
		}
	}
	err := Set(ctx, tc, group, configs)
	code, isFromBroker := errors.AsType[*kerr.Error](err)
	switch {
	case isFromBroker && !code.Retriable:
		return fmt.Errorf("%w: have an administrator run %s: %w", ErrNotSetUp, commandFor(unchosen), err)
	case err == nil:
		tc.Logger().Log(kgo.LogLevelInfo, "replaced Kafka's defaults for the share group", "group", group, "settings", configs)
	}
	return err
}

// commandFor returns, in quotes, the command of Kafka's that stores the safe values.
func commandFor(defaults []RiskyDefault) string {
	settings := make([]string, len(defaults))
	for i, d := range defaults {
		settings[i] = d.Name + "=" + d.Safe
	}
	return `"kafka-configs.sh --bootstrap-server HOST:9092 --alter --group GROUP --add-config ` + strings.Join(settings, ",") + `"`
}

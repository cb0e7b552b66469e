package loop

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/transport"
)

// ErrGroupNotSetUp is the cause if a share group has a default by which records are skipped, or
// aborted ones processed.
var ErrGroupNotSetUp = errors.New("the share group is not set up")

// riskyDefaults are the settings that somebody must have chosen.
var riskyDefaults = []struct{ name, standard, advice string }{
	{"share.auto.offset.reset", "latest", "earliest (or latest, to skip what the topics have now)"},
	{"share.isolation.level", "read_uncommitted", "read_committed (or read_uncommitted, to process aborted records too)"},
}

// settingsPatience is how long a broker may take to hear of a setting.
const settingsPatience = 2 * time.Second

// CheckSettings returns an ErrGroupNotSetUp unless each of the risky defaults is replaced, even by
// the same value. It must come before the first Poll, which fixes where the group begins.
func (s *Share) CheckSettings() error {
	m := s.m
	for began := time.Now(); ; Pause(m.Ctx, 100*time.Millisecond) {
		settings, _, err := s.describe(m.Ctx, transport.AnyNode(), kmsg.ConfigResourceTypeGroupConfig, s.cfg.Group)
		if errors.Is(err, kerr.GroupAuthorizationFailed) {
			m.Worker.Failed(Failure{Op: "check settings", Err: fmt.Errorf("without DESCRIBE_CONFIGS on the group, see to share.auto.offset.reset and share.isolation.level yourself: %w", err)})
			return nil
		}
		if err != nil {
			return fmt.Errorf("reading the settings of the share group, which needs Kafka 4.2 or later: %w", err)
		}
		var missing []string
		for _, d := range riskyDefaults {
			if is := settings[d.name]; is.Value == nil || *is.Value == d.standard && is.Source != kmsg.ConfigSourceGroupConfig {
				missing = append(missing, d.name+"="+d.advice)
			}
		}
		if len(missing) == 0 {
			return nil
		}
		if time.Since(began) > settingsPatience {
			return fmt.Errorf("%w: call shareconsumer.SetGroupConfig with %s", ErrGroupNotSetUp, strings.Join(missing, " and "))
		}
	}
}

package groupconfig

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
)

// RiskyDefault is a setting of a share group whose default makes the group skip records or deliver aborted
// ones. Somebody must therefore have chosen its value.
type RiskyDefault struct {
	Name     string
	standard string // Kafka's default value
	Advice   string // the value to recommend in an error or warning
}

// IsChosen reports whether the setting differs from Kafka's default, or is set on the group itself.
func (d RiskyDefault) IsChosen(settings query.Settings) bool {
	setting := settings[d.Name]
	if setting.Value == nil {
		return false
	}
	return *setting.Value != d.standard || setting.Source == kmsg.ConfigSourceGroupConfig
}

// The settings whose default is risky.
var (
	offsetReset    = RiskyDefault{"share.auto.offset.reset", "latest", "earliest (or latest, to skip what the topics have now)"}
	IsolationLevel = RiskyDefault{"share.isolation.level", "read_uncommitted", "read_committed (or read_uncommitted, to process aborted records too)"}
	RiskyDefaults  = []RiskyDefault{offsetReset, IsolationLevel}
)

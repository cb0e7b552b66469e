// Package groupconfig reads and changes the settings of a share group, and knows Kafka's defaults for them.
package groupconfig

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Resource is the resource type of a group's configuration.
const Resource kmsg.ConfigResourceType = 32

// Reader reads the settings of one group. Each call queries a broker.
type Reader struct {
	tc    *transport.Client
	group string
}

// NewReader returns a reader of a group's settings.
func NewReader(tc *transport.Client, group string) Reader { return Reader{tc, group} }

// Describe returns the named settings of the group, or all if there are no keys.
// If the request itself fails, the settings are nil. If a broker responds with an error for the group, they
// are not nil. That error has not been retried, even if it is transient, so a caller may want to retry it.
func (r Reader) Describe(ctx context.Context, keys ...string) (query.Settings, error) {
	return query.DescribeConfigs(ctx, r.tc, transport.AnyNode(), Resource, r.group, keys...)
}

// Two values of share.auto.offset.reset.
const (
	Earliest = "earliest"
	Latest   = "latest"
)

// OffsetReset returns the group's share.auto.offset.reset. It returns "" if the setting cannot be read, for example
// without the DESCRIBE_CONFIGS ACL.
//
// Callers need it for a partition that the group has not read yet. With earliest, the group will deliver the records
// that are already there, so they count as backlog.
func (r Reader) OffsetReset(ctx context.Context) string {
	settings, _ := r.Describe(ctx, Start.Name)
	return transport.Text(settings[Start.Name].Value)
}

// ChosenOffsetReset is OffsetReset for callers that store what follows from it. It returns "" only if the ACL is
// missing or nobody has chosen the setting. A broker that has yet to learn of the choice reports Kafka's default.
func (r Reader) ChosenOffsetReset(ctx context.Context) (string, error) {
	settings, err := r.Describe(ctx, Start.Name)
	switch {
	case errors.Is(err, kerr.GroupAuthorizationFailed):
		return "", nil
	case err != nil:
		return "", fmt.Errorf("reading where the share group starts: %w", err)
	case !Start.IsChosen(settings):
		return "", nil
	}
	return transport.Text(settings[Start.Name].Value), nil
}

// The values of share.isolation.level. With ReadCommitted, a group omits aborted records.
const (
	ReadCommitted   = "read_committed"
	ReadUncommitted = "read_uncommitted"
)

// IsolationLevel returns the group's share.isolation.level.
func (r Reader) IsolationLevel(ctx context.Context) (string, error) {
	settings, err := r.Describe(ctx, isolationLevel.Name)
	return transport.Text(settings[isolationLevel.Name].Value), err
}

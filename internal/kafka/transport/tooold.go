package transport

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// knownRelease is a Kafka release, such as 3.0, with the highest version of each of its requests.
type knownRelease struct {
	name     string
	versions *kversion.Versions
}

// knownReleases returns the releases that franz-go knows, oldest first.
var knownReleases = sync.OnceValue(func() (all []knownRelease) {
	for _, name := range slices.Backward(kversion.VersionStrings()) {
		all = append(all, knownRelease{strings.TrimPrefix(name, "v"), kversion.FromString(name)})
	}
	return all
})

// releaseNeeded says which Kafka first had a version of a request.
func releaseNeeded(key, version int16) string {
	for _, r := range knownReleases() {
		if highest, ok := r.versions.LookupMaxKeyVersion(key); ok && highest >= version {
			return "it needs Kafka " + r.name + " or later"
		}
	}
	return "no Kafka release has it by default"
}

// missingRequest returns the error for a request of which node and the netclient share no version.
func (c *Client) missingRequest(node int32, key int16) error {
	if c.userCaps != nil && !c.capsHave(key) {
		return fmt.Errorf("the netclient's kgo.MaxVersions rules out %s: %w", c.keyName(key), kerr.UnsupportedVersion)
	}
	return fmt.Errorf("%s does not support %s; %s: %w", brokerName(node), c.keyName(key), releaseNeeded(key, 0), kerr.UnsupportedVersion)
}

// lowVersion adds the remedy to the error for a request whose negotiated version is too low.
func (c *Client) lowVersion(low *wire.VersionError) error {
	if c.userCaps != nil {
		if highest, _ := c.laneCaps.LookupMaxKeyVersion(low.Key); highest < low.Needed {
			return fmt.Errorf("%w; the netclient's kgo.MaxVersions allows no more than %d", low, highest)
		}
	}
	return fmt.Errorf("%w; %s", low, releaseNeeded(low.Key, low.Needed))
}

// NameRelease returns err, the error of a request that went to node through kgo alone. If the broker
// is too old for the request, it returns an error that names the release instead.
func (c *Client) NameRelease(ctx context.Context, node int32, key kmsg.Key, err error) error {
	if err == nil || ctx.Err() != nil || isNetwork(err) {
		return err
	}
	if v, verr := c.NodeVersions(ctx, node, false); verr == nil && v.MaxVersion(int16(key)) < 0 {
		return c.missingRequest(node, int16(key))
	}
	return err
}

package replaytag

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
)

// PassedOver logs the records that one member passes over. It is not safe for concurrent use.
type PassedOver struct {
	addressees []string // the groups for which a record was logged
}

// maxAddressees limits for how many groups a member logs a record. Any producer can write the header that names the
// group, so the log and the memory would otherwise have no bound.
const maxAddressees = 100

// Log logs r if it is the first record that was replayed for its addressee. If the member's group has replaced the
// addressee, nobody processes those replays. An earlier line about a group that still runs must not hide that.
func (p *PassedOver) Log(log kgo.Logger, group string, r *kgo.Record) {
	addressee := AddresseeOf(r)
	if slices.Contains(p.addressees, addressee) || len(p.addressees) == maxAddressees {
		return
	}
	p.addressees = append(p.addressees, addressee)
	log.Log(kgo.LogLevelWarn,
		"passing over records that were replayed for another group; if that group no longer runs, replay them for this one, unless this one has processed the originals, as in a rebuild",
		"group", group, "replayed_for", addressee, "topic", r.Topic, "partition", r.Partition, "offset", r.Offset)
}

package link

import "context"

// AdoptOrphans makes a *netclient.Client look for markers that Kafka has lost for a loop's dead members,
// and repair them, in the background until ctx is done. Set by txnsession.
var AdoptOrphans func(ctx context.Context, netclient any, o Orphans)

// Orphans are the transactional IDs of a loop that no live member uses.
type Orphans struct {
	// IDs returns them. It is called only if some transaction stays open.
	IDs func(context.Context) ([]string, error)
	// Group and Offsets are the consumer group and the partitions whose offsets they have committed.
	Group   string
	Offsets map[string][]int32
	// Replaces, if set, ends the earlier adoption with the same value.
	Replaces string
}

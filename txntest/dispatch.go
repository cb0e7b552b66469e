package txntest

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// Clients connect to a proxy in front of kfake: node accepts connections and
// conn serves their requests. Most requests are forwarded to kfake unchanged.
// The rest have a handler, which either builds the response or corrects
// kfake's.
//
// The proxy exists because no released broker implements all of KIP-939, KIP-1289 and KIP-1309, or
// drops a response on demand. kfake alone is not enough either: its transactions end instantly, it lets
// zombies recover, and it releases share group records that a transaction may need locked. So kfake
// stores records, groups and ACLs, the proxy implements the transaction coordinator, share group
// locks and compaction (see cleaner.go), and faultnet injects faults.
//
//   - Each client connection has its own connection to kfake. Handlers use it where the client's ACLs
//     apply, and a superuser connection otherwise.
//   - A request that a node has read is served to its end, even if the client disconnects; see conn.
//     Only killing the node drops it; see process.
//   - A request that modifies a transaction holds it exclusively, even while waiting for kfake, and
//     never holds two. No mutex is held during that wait.
//   - Time comes from the cluster's clock, so that Cluster.Advance can move it.
//   - kfake runs the group protocols, and the proxy corrects their timeouts by sending Heartbeat,
//     LeaveGroup or JoinGroup on a member's behalf. A group coordinator in the proxy would also have to
//     validate commits, expire offsets and serve the admin APIs.
//   - A killed node is down only for clients. If it were removed from kfake, kfake would reassign all
//     leaders and coordinators randomly, and lose its controller permanently.
//
// Tests pin each kfake behavior that the proxy relies on or corrects, and the same response tables run
// against txntest and real Kafka.
//
// These alternatives were rejected:
//
//   - A fork of kfake would need maintenance.
//   - kfake's control functions see neither the connection, the user nor the response.
//   - Patching kfake's EndTxn responses would race with the next request.

// action is what conn does with a request after its handler.
type action uint8

const (
	respond action = iota // send the handler's response
	pass                  // forward the request to kfake unchanged
	silent                // send nothing
	hangup                // close the connection, as a broker does when it cannot respond
)

// handler serves a request. It runs on the goroutine of the connection and may
// wait for kfake. Its response is sent in the version of the request.
type handler func(*conn, *request) (kmsg.Response, action)

// entry describes how the proxy serves an API key.
type entry struct {
	handle handler
	// make returns an empty request; nil means kmsg's type.
	make func() kmsg.Request
	// added returns the highest version that the KIPs add, or -1 if they are
	// off. nil means that they add none.
	added func(*config) int16
	// raw means that the handler decodes the request, if it has to.
	raw bool
}

// handlers lists the API keys that are not simply forwarded to kfake.
var handlers map[int16]entry

// The handlers read the table, so a variable initializer would be an
// initialization cycle.
func init() {
	handlers = map[int16]entry{
		int16(kmsg.ApiVersions):    {handle: handleAPIVersions},
		int16(kmsg.UpdateFeatures): {handle: handleUpdateFeatures},

		int16(kmsg.Metadata):        {handle: withOutages(handleMetadata)},
		int16(kmsg.DescribeCluster): {handle: handleDescribeCluster},
		int16(kmsg.FindCoordinator): {handle: handleFindCoordinator},

		int16(kmsg.ListGroups): {handle: handleListGroups},
		int16(kmsg.JoinGroup):  {handle: handleJoinGroup},
		int16(kmsg.SyncGroup):  {handle: handleSyncGroup},

		int16(kmsg.ConsumerGroupHeartbeat): {handle: handleConsumerGroupHeartbeat},

		int16(kmsg.DescribeConfigs):         {handle: handleDescribeConfigs},
		int16(kmsg.AlterConfigs):            {handle: handleAlterConfigs},
		int16(kmsg.IncrementalAlterConfigs): {handle: handleAlterConfigs},

		int16(kmsg.CreateTopics):     {handle: handleCreateTopics},
		int16(kmsg.CreatePartitions): {handle: handleCreatePartitions},
		int16(kmsg.DeleteTopics):     {handle: handleDeleteTopics},

		int16(kmsg.AlterPartitionAssignments): {handle: handleAlterPartitionAssignments},
		int16(kmsg.OffsetForLeaderEpoch):      {handle: handleOffsetForLeaderEpoch},

		int16(kmsg.Produce):              {handle: withOutages(handleProduce), raw: true},
		int16(kmsg.Fetch):                {handle: withOutages(handleFetch), raw: true},
		int16(kmsg.InitProducerID):       {handle: handleInitProducerID, make: newInitProducerID, added: initProducerIDAdded},
		int16(kmsg.AddPartitionsToTxn):   {handle: handleAddPartitionsToTxn},
		int16(kmsg.AddOffsetsToTxn):      {handle: handleAddOffsetsToTxn},
		int16(kmsg.TxnOffsetCommit):      {handle: withOutages(handleTxnOffsetCommit)},
		int16(kmsg.EndTxn):               {handle: handleEndTxn},
		int16(kmsg.DescribeTransactions): {handle: handleDescribeTransactions},
		int16(kmsg.ListTransactions):     {handle: handleListTransactions},
		wire.TxnHeartbeatKey:             {handle: handleTxnHeartbeat, make: newTxnHeartbeat, added: heartbeatAdded},

		int16(kmsg.ListOffsets):       {handle: withOutages(nil), raw: true},
		int16(kmsg.OffsetFetch):       {handle: withOutages(handleOffsetFetch), raw: true},
		int16(kmsg.DescribeProducers): {handle: withOutages(handleDescribeProducers)},

		int16(kmsg.DescribeShareGroupOffsets): {handle: withOutages(nil), raw: true},

		int16(kmsg.CreateACLs):   {handle: handleCreateACLs},
		int16(kmsg.DescribeACLs): {handle: handleDescribeACLs},
		int16(kmsg.DeleteACLs):   {handle: handleDeleteACLs},

		int16(kmsg.ShareFetch):       {handle: handleShareFetch},
		int16(kmsg.ShareAcknowledge): {handle: handleShareAcknowledge},
		wire.TxnShareAcknowledgeKey:  {handle: handleTxnShareAcknowledge, make: newTxnShareAcknowledge, added: kip1289Added},
		wire.AddShareAcksToTxnKey:    {handle: handleAddShareAcksToTxn, make: newAddShareAcksToTxn, added: kip1289Added},
		int16(kmsg.WriteTxnMarkers):  {handle: withOutages(handleWriteTxnMarkers)},

		int16(kmsg.SASLHandshake):    {handle: handleSASLHandshake},
		int16(kmsg.SASLAuthenticate): {handle: handleSASLAuthenticate},
	}
}

// newRequest returns an empty request, or nil for an unknown key.
func newRequest(key int16) kmsg.Request {
	if e, ok := handlers[key]; ok && e.make != nil {
		return e.make()
	}
	return kmsg.RequestForKey(key)
}

// flexible reports whether the header of a request ends in tags.
func flexible(key, version int16) bool {
	req := newRequest(key)
	if req == nil {
		return true // the request will be rejected
	}
	req.SetVersion(version)
	return req.IsFlexible()
}

// decode fills r.req.
func (r *request) decode() error {
	req := newRequest(r.key)
	if req == nil {
		return fmt.Errorf("%w: key %d", errFrame, r.key)
	}
	req.SetVersion(r.version)
	if err := req.ReadFrom(r.body); err != nil {
		return err
	}
	r.req = req
	return nil
}

package testkit

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// AnnounceHeartbeats makes nw add TxnHeartbeat (KIP-1309), which no Kafka release supports,
// to ApiVersions responses. Use ServeHeartbeats to respond to the heartbeats.
func AnnounceHeartbeats(nw *faultnet.Net) {
	nw.RegisterRequest(func() kmsg.Request { return wire.NewTxnHeartbeatRequest() })
	nw.Inject(faultnet.Fault{
		Key: int16(kmsg.ApiVersions), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
		Edit: func(_ kmsg.Request, r kmsg.Response) {
			v := r.(*kmsg.ApiVersionsResponse)
			if v.ErrorCode != 0 {
				return // an older broker rejects kgo's first version; with a second key, kgo would take that for the whole list
			}
			key := kmsg.NewApiVersionsResponseApiKey()
			key.ApiKey = wire.TxnHeartbeatKey
			v.ApiKeys = append(v.ApiKeys, key)
			f := kmsg.NewApiVersionsResponseFinalizedFeature()
			f.Name, f.MinVersionLevel, f.MaxVersionLevel = wire.TxnHeartbeatProof.Feature, 1, 1
			v.FinalizedFeatures = append(v.FinalizedFeatures, f)
			v.FinalizedFeaturesEpoch = max(v.FinalizedFeaturesEpoch, 1)
		},
	})
}

// ServeHeartbeats makes nw respond to every TxnHeartbeat that no earlier fault matches.
func ServeHeartbeats(nw *faultnet.Net) {
	nw.Inject(faultnet.Fault{
		Key: wire.TxnHeartbeatKey, Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Answer,
	})
}

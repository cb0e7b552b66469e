package txntest

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

const featureTxnVersion = "transaction.version"

// proofs returns the features that advertise the enabled KIPs.
func (cfg *config) proofs() []wire.Proof {
	var on []wire.Proof
	for _, kip := range []struct {
		on    bool
		proof wire.Proof
	}{
		{cfg.kip939, wire.KeepPreparedProof},
		{cfg.kip1289, wire.TxnShareAcksProof},
		{cfg.kip1289 && cfg.locks == LocksHeld, wire.ShareAcksHeldProof},
		{cfg.kip1309, wire.TxnHeartbeatProof},
	} {
		if kip.on {
			on = append(on, kip.proof)
		}
	}
	return on
}

// handleAPIVersions adds the KIPs' API keys and features to kfake's response.
func handleAPIVersions(c *conn, r *request) (kmsg.Response, action) {
	kresp, err := c.forwardDecoded(r)
	if err != nil {
		return nil, hangup
	}
	resp := kresp.(*kmsg.ApiVersionsResponse)
	if resp.ErrorCode == 0 && !c.node.old {
		c.node.advertise(resp)
	}
	return resp, respond
}

func (n *node) advertise(resp *kmsg.ApiVersionsResponse) {
	for _, key := range slices.Sorted(maps.Keys(handlers)) {
		added := n.added(key)
		if added < 0 {
			continue
		}
		at := slices.IndexFunc(resp.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool { return k.ApiKey == key })
		if at < 0 {
			k := kmsg.NewApiVersionsResponseApiKey()
			k.ApiKey = key
			resp.ApiKeys = append(resp.ApiKeys, k)
			at = len(resp.ApiKeys) - 1
		}
		resp.ApiKeys[at].MaxVersion = max(resp.ApiKeys[at].MaxVersion, added)
	}
	if n.c.cfg.abortWithoutBump {
		resp.ApiKeys = slices.DeleteFunc(resp.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool { return k.ApiKey == int16(kmsg.WriteTxnMarkers) })
	}
	for _, proof := range n.c.cfg.proofs() {
		s := kmsg.NewApiVersionsResponseSupportedFeature()
		s.Name, s.MaxVersion = proof.Feature, proof.MinLevel
		resp.SupportedFeatures = append(resp.SupportedFeatures, s)
		f := kmsg.NewApiVersionsResponseFinalizedFeature()
		f.Name, f.MinVersionLevel, f.MaxVersionLevel = proof.Feature, proof.MinLevel, proof.MinLevel
		resp.FinalizedFeatures = append(resp.FinalizedFeatures, f)
		resp.FinalizedFeaturesEpoch = max(resp.FinalizedFeaturesEpoch, 1) // kgo ignores features at -1
	}
}

// loadVersions queries kfake's supported API versions and sets transaction.version.
func (c *Cluster) loadVersions() error {
	admin := c.nodes[0].admin
	resp, err := admin.call(kmsg.NewPtrApiVersionsRequest()) // every node supports v0
	if err != nil {
		return fmt.Errorf("txntest: no response from kfake (if KfakeOpts includes kfake.TLS, use TLS instead): %w", err)
	}
	c.kfakeKeys = make(map[int16]kmsg.ApiVersionsResponseApiKey)
	for _, k := range resp.(*kmsg.ApiVersionsResponse).ApiKeys {
		c.kfakeKeys[k.ApiKey] = k
	}
	if c.cfg.txnVersion >= 0 {
		if err := c.setTxnVersion(c.cfg.txnVersion); err != nil {
			return err
		}
	}
	return c.loadTxnVersion()
}

func (c *Cluster) setTxnVersion(level int16) error {
	req := kmsg.NewPtrUpdateFeaturesRequest()
	if c.kfakeKeys[req.Key()].MaxVersion < 1 {
		return errors.New("txntest: TransactionVersion requires UpdateFeatures v1, which kfake.MaxVersions excludes")
	}
	req.Version = 1
	up := kmsg.NewUpdateFeaturesRequestFeatureUpdate()
	up.Feature, up.MaxVersionLevel, up.UpgradeType = featureTxnVersion, level, 3 // unsafe downgrade
	req.FeatureUpdates = append(req.FeatureUpdates, up)
	kresp, err := c.callKfake(req)
	if err != nil {
		return err
	}
	resp := kresp.(*kmsg.UpdateFeaturesResponse)
	codes := []int16{resp.ErrorCode}
	for _, result := range resp.Results {
		codes = append(codes, result.ErrorCode)
	}
	for _, code := range codes {
		if code != 0 {
			return fmt.Errorf("txntest: TransactionVersion(%d): %w", level, kerr.ErrorForCode(code))
		}
	}
	return nil
}

// loadTxnVersion reads the finalized transaction.version from kfake.
func (c *Cluster) loadTxnVersion() error {
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName, req.ClientSoftwareVersion = "txntest", "1"
	req.Version = min(3, c.kfakeKeys[req.Key()].MaxVersion)
	kresp, err := c.callKfake(req)
	if err != nil {
		return err
	}
	level := int16(0)
	for _, f := range kresp.(*kmsg.ApiVersionsResponse).FinalizedFeatures {
		if f.Name == featureTxnVersion {
			level = f.MaxVersionLevel
		}
	}
	c.txnVersion.Store(int32(level))
	return nil
}

// handleUpdateFeatures tracks changes to transaction.version.
func handleUpdateFeatures(c *conn, r *request) (kmsg.Response, action) {
	resp, err := c.call(r.req)
	if err != nil || c.cluster.loadTxnVersion() != nil {
		return nil, hangup
	}
	c.cluster.featureUpdates.Add(1)
	return resp, respond
}

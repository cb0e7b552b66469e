package transport

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// A capability counts only if every broker reports both the finalized feature level and the request
// versions that it needs. A rolling upgrade thus enables nothing until it finishes. Advertised versions
// alone would mislead:
//
//   - At transaction version 0, brokers still advertise EndTxn v5. Sending it makes the transactional
//     ID unusable until the broker restarts.
//   - Kafka 4.4 can advertise InitProducerId v6, but cannot keep a prepared transaction.
//   - Kafka 4.4 uses the API key of a KIP-1289 draft for another request.
//
// A broker can change after this check, so each request is guarded too: see checkDrafts, and "Version
// downgrades" in package wire.

// Capability names, as exported by netclient.
const (
	CapTransactionsV2 = "KIP-890"
	CapTwoPhaseCommit = "KIP-939 enable"
	CapKeepPrepared   = "KIP-939 keep prepared"
	CapTxnHeartbeat   = "KIP-1309"
	CapTxnShareAcks   = "KIP-1289"
	CapShareGroups    = "KIP-932"
	// CapShareAcksHeld is not part of any KIP: records with staged acknowledgements stay
	// locked until the transaction ends, regardless of what happens to the lock, member or
	// leader.
	CapShareAcksHeld = "KIP-1289 held"
)

const (
	featureTransactionVersion = "transaction.version"
	featureShareVersion       = "share.version"
)

// Supports reports whether every broker has the capability and the user's version caps
// allow it. An error means that support is unknown because a broker did not respond after
// several attempts.
//
// Each call queries every broker because cached versions may be stale: when a broker
// restarts with a different version, kgo does not notice the closed idle connection until
// the next request.
func (c *Client) Supports(ctx context.Context, capability string) (bool, error) {
	has, err := c.requirement(capability)
	if err != nil {
		return false, err
	}
	nodes, err := c.Brokers(ctx)
	if err != nil {
		return false, err
	}
	var (
		wg      sync.WaitGroup
		support = make([]bool, len(nodes))
		errs    = make([]error, len(nodes))
	)
	for i, node := range nodes {
		wg.Go(func() { support[i], errs[i] = c.querySupport(ctx, node, has) })
	}
	wg.Wait()
	for i := range nodes {
		// One broker without the capability settles it, even if others failed to respond.
		if errs[i] == nil && !support[i] {
			return false, nil
		}
	}
	for _, err := range errs {
		if err != nil {
			return false, err
		}
	}
	return len(nodes) > 0, nil
}

// SupportsSince is like Supports, but reuses a positive result for up to age.
func (c *Client) SupportsSince(ctx context.Context, capability string, age time.Duration) (bool, error) {
	if at, ok := c.supported.Load(capability); ok && time.Since(at.(time.Time)) < age {
		return true, nil
	}
	now := time.Now()
	ok, err := c.Supports(ctx, capability)
	if ok {
		c.supported.Store(capability, now)
	}
	return ok, err
}

// supportTries is how many times Supports queries an unresponsive broker.
const supportTries = 3

// querySupport fetches one broker's versions and applies has to them.
func (c *Client) querySupport(ctx context.Context, node int32, has func(*NodeVersions) bool) (bool, error) {
	for try := 1; ; try++ {
		v, err := c.NodeVersions(ctx, node, true)
		if err == nil {
			return has(v), nil
		}
		again, finalErr := c.canRetryLookup(err)
		if !again || ctx.Err() != nil || try == supportTries {
			return false, finalErr
		}
		c.lookup.lazy.refreshBrokers()
		if serr := sleepBeforeRetry(ctx, c.backoff(try), c.Done()); serr != nil {
			return false, err
		}
	}
}

// requirement returns a predicate that tests a broker's versions and features for the
// capability.
func (c *Client) requirement(capability string) (func(*NodeVersions) bool, error) {
	proof, hasProof := c.drafts.proofs[capability]
	proven := func(v *NodeVersions) bool {
		if hasProof && v.Feature(proof.Feature) < proof.MinLevel {
			return false
		}
		for _, key := range proof.Keys {
			if v.MaxVersion(key) < 0 {
				return false
			}
		}
		return true
	}
	switch capability {
	case CapTransactionsV2:
		return func(v *NodeVersions) bool {
			return c.capsAllowTV2() && v.Feature(featureTransactionVersion) >= 2
		}, nil
	case CapTwoPhaseCommit, CapKeepPrepared:
		return func(v *NodeVersions) bool {
			return v.MaxVersion(keyInitProducerID) >= wire.TwoPhaseCommitVersion && proven(v)
		}, nil
	case CapTxnHeartbeat, CapTxnShareAcks, CapShareAcksHeld:
		return proven, nil
	case CapShareGroups:
		return func(v *NodeVersions) bool {
			return v.Feature(featureShareVersion) >= 1 && v.MaxVersion(keyShareGroupHeartbeat) >= 0 &&
				v.MaxVersion(keyShareFetch) >= 0 && v.MaxVersion(keyShareAcknowledge) >= 0
		}, nil
	}
	return nil, fmt.Errorf("no such capability: %q", capability)
}

package transport

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// draftsOf returns the capabilities whose proofs a broker needs in order to get req.
func (c *Client) draftsOf(req kmsg.Request) (capabilities []string) {
	switch req := req.(type) {
	case *wire.TxnHeartbeatRequest:
		return []string{CapTxnHeartbeat}
	case *wire.AddShareAcksToTxnRequest, *wire.TxnShareAcknowledgeRequest:
		return []string{CapTxnShareAcks}
	case *wire.InitProducerIDRequest:
		if _, hasProof := c.drafts.proofs[CapTwoPhaseCommit]; hasProof && req.Enable2Pc {
			capabilities = append(capabilities, CapTwoPhaseCommit) // Kafka's own v6 needs none by default
		}
		if req.KeepPreparedTxn {
			capabilities = append(capabilities, CapKeepPrepared)
		}
		if req.NeededVersion() >= wire.SessionTimeoutVersion {
			capabilities = append(capabilities, CapTxnHeartbeat)
		}
	}
	return capabilities
}

// errNoProof wraps the errors of checkDrafts that say nothing about the request's connection.
var errNoProof = errors.New("no proof of support")

// checkDrafts returns nil if req is no draft, or its broker advertises the draft's proof.
//
// An earlier Supports is not enough. A broker may since have joined, or restarted with a release that
// has the same key or version with another layout, and kgo would compare only those numbers.
func (r *run) checkDrafts(ctx context.Context, to *kgo.Broker, req wire.Tracked) error {
	c := r.l.c
	node := r.res.Node
	capabilities := c.draftsOf(req.Unwrap())
	if len(capabilities) == 0 {
		return nil
	}
	// A new connection invalidates the cached versions. So it must be opened before they are read, and
	// kgo must not replace it silently.
	req.WriteOnce()
	connect := wire.Track(request.Metadata())
	r.held.guard(connect)
	if err := wire.Connect(ctx, to, connect); err != nil {
		return err
	}
	v, err := c.NodeVersions(ctx, node, false)
	if err != nil {
		return fmt.Errorf("%s not sent: %w: %w", c.keyName(req.Key()), errNoProof, err)
	}
	for _, capability := range capabilities {
		if has, _ := c.requirement(capability); !has(v) {
			return fmt.Errorf("%s not sent: %w: %s lacks the feature %s or the requests of the draft %s, which no Kafka release has: %w",
				c.keyName(req.Key()), errNoProof, brokerName(node), c.drafts.proofs[capability].Feature, capability, kerr.UnsupportedVersion)
		}
	}
	return nil
}

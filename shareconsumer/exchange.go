package shareconsumer

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/transport"
)

const (
	keyShareFetch       = int16(kmsg.ShareFetch)
	keyShareAcknowledge = int16(kmsg.ShareAcknowledge)
)

// exchange sends a request and handles its response. ctx is never a caller's context:
// canceling the request closes the connection, which loses all locks.
func (c *Consumer) exchange(ctx context.Context, f *flight) {
	call := transport.Call{
		Target:     transport.Node(f.n.id),
		New:        func() kmsg.Request { return f.req },
		MinVersion: 1,                                           // version 0 is Kafka 4.0's early access
		StopIf:     func(transport.Result) bool { return true }, // never retry: a retry needs a new session epoch
	}
	if f.renews || f.strict {
		call.MinVersion = 2
	}
	sent := time.Now()
	res := c.shareLane.Do(ctx, call)
	f.locksFrom = sent.Add(c.tc.Ahead()) // read Ahead now: a test may have advanced the clock during the request
	if resp, ok := res.Resp.(*kmsg.ShareFetchResponse); ok && res.Err == nil {
		c.decodeFetch(f, resp) // not under the lock: it decompresses and calls hooks
	}
	c.mu.Lock()
	defer c.unlockAndNotify()
	switch {
	case res.Err != nil:
		c.handleNoResponse(f, res)
	case f.fetch:
		c.handleFetch(f, res.Resp.(*kmsg.ShareFetchResponse))
	default:
		c.handleAcknowledge(f, res.Resp.(*kmsg.ShareAcknowledgeResponse))
	}
	n := f.n
	n.dropIdlePartitions()
	n.flight = nil // cleared last: the handlers above may call sendPending partway through the response
	if f.endsSession && n.isIdle() {
		delete(c.nodes, n.id)
	}
	c.logWaitReason()
	c.sendPending()
	c.wakeWaiters()
}

// handleNoResponse handles a request that got no response. Its connection is broken, so the
// share session is lost.
func (c *Consumer) handleNoResponse(f *flight, res transport.Result) {
	if res.Class == transport.ClassUnsupported && !res.Sent {
		c.handleUnsupported(f, res.Err)
		return
	}
	n, now := f.n, c.now()
	f.failAcks(res.Err)
	n.loseSession()
	n.backOff(now, res.Err)
	if f.fetch && res.Sent {
		// The broker detects the closed connection only when it responds to the pending fetch. If
		// the member has opened a new session by then, Kafka 4.4 does not release the old session's
		// records, and they stay locked until the locks expire.
		if noticed := now.Add(min(time.Second, f.maxWait+50*time.Millisecond)); noticed.After(n.notBefore) {
			n.notBefore = noticed
		}
	}
	if !errors.Is(res.Err, kgo.ErrClientClosed) && c.life.Err() == nil && !c.isLeaving() {
		c.log.Log(kgo.LogLevelWarn, "connection to a broker lost along with its record locks; the records will be redelivered", "group", c.group, "broker", n.id, "err", res.Err)
		c.leadersUnknown(n, res.Err)
	}
	if res.Class == transport.ClassDenied || res.Class == transport.ClassFatal {
		c.pollErr = res.Err
	}
}

// handleUnsupported handles a request that was not sent because the broker is too old.
func (c *Consumer) handleUnsupported(f *flight, err error) {
	if f.renews {
		c.recordNoRenewals(ErrRenewUnsupported)
		f.n.session.cannotRenew = true // the next session may be with the upgraded broker
		for p, acks := range f.acks {
			c.failRenewals(p, acks, ErrRenewUnsupported)
		}
		return
	}
	f.failAcks(err)
	if f.strict {
		err = fmt.Errorf("MaxRecordsStrict (KIP-1206) needs ShareFetch v2: %w", err)
	}
	f.n.backOff(c.now(), err)
	c.pollErr = err
}

func (c *Consumer) handleAcknowledge(f *flight, resp *kmsg.ShareAcknowledgeResponse) {
	if !c.acceptResponse(f, keyShareAcknowledge, resp.ErrorCode, resp.ErrorMessage) {
		return
	}
	lock := f.lockGranted(resp.AcquisitionLockTimeoutMillis)
	for _, rt := range resp.Topics {
		for i := range rt.Partitions {
			rp := &rt.Partitions[i]
			p := f.n.partitions[partitionKey{rt.TopicID, rp.Partition}]
			if p == nil {
				continue
			}
			c.handleAckResponse(f, p, rp.ErrorCode, rp.ErrorMessage, lock)
			if transport.Classify(keyShareAcknowledge, rp.ErrorCode) == transport.ClassRefresh {
				c.leaderMoved(p, rp.CurrentLeader.LeaderID, rp.CurrentLeader.LeaderEpoch, codeError(rp.ErrorCode, rp.ErrorMessage))
			}
		}
	}
	f.failAcks(errOmitted)
	if f.endsSession {
		f.n.session.lost = true
		f.n.session = newSession()
	}
}

// acceptResponse checks the top-level error code. On success, it advances the share session
// epoch and returns true. Otherwise the response has no partition results, and acceptResponse
// retries or fails the acknowledgements and updates the session.
func (c *Consumer) acceptResponse(f *flight, key, code int16, message *string) bool {
	n := f.n
	if code == 0 {
		n.err = nil
		if n.session.epoch > 0 {
			n.failures = 0 // not on the first request: a broker may accept it and then drop the session
		}
		if n.session.epoch == math.MaxInt32 {
			n.session.epoch = 0
		}
		n.session.epoch++
		n.session.confirmedAt = c.now()
		return true
	}
	err := transport.DeniedGroup(codeError(code, message), kmsg.ACLOperationRead, c.group)
	now := c.now()
	switch class := transport.Classify(key, code); {
	case code == kerr.InvalidShareSessionEpoch.Code && n.mayReplaceSession():
		f.resendAcks(err)
		n.replaceSession(err)
		return false
	case class == transport.ClassLost:
		f.failAcks(errors.Join(errSessionLost, err))
		n.loseSession()
		n.err = err
		if n.failures++; n.failures > 1 { // no backoff after the first lost session
			n.notBefore = now.Add(backoff(n.failures - 1))
		}
		return false
	case class == transport.ClassRetriable, class == transport.ClassRefresh:
		f.resendAcks(err)
		if code == kerr.ShareSessionLimitReached.Code {
			c.pollErr = err // it may be a long time until another member leaves
		}
	default:
		f.failAcks(err)
		c.pollErr = err
	}
	for _, b := range f.before { // the broker has not changed the session's partitions
		b.partition.inSession = b.inSession
	}
	if f.endsSession {
		n.loseSession()
	}
	n.backOff(now, err)
	return false
}

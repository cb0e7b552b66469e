package txntest

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// shareSessionKey names a share session: a member has one with each node that it
// fetches from.
type shareSessionKey struct {
	member string
	node   int32
}

// shareSession is a share session. It closes with the connection that created
// it, even if later requests arrive on another one.
type shareSession struct {
	shareSessionKey

	epoch int32
	conn  *conn
	parts []sharePart // in the order in which they were added
	// mustInclude maps the same partitions to whether the next response must
	// include them even without records.
	mustInclude map[sharePart]bool

	// idle is set once a fetch has found no records. Until it is woken, there is
	// no need to query kfake.
	idle     *shareWait
	polledAt time.Time // when a fetch last queried kfake, in real time
	waits    *shareWaits
}

func newShareSession(key shareSessionKey, c *conn) *shareSession {
	return &shareSession{
		shareSessionKey: key, conn: c, waits: &c.cluster.share.waits,
		mustInclude: make(map[sharePart]bool),
	}
}

// endIdle makes the next fetch, or one that is already waiting, query kfake for
// records.
func (s *shareSession) endIdle() {
	if s.idle != nil {
		s.waits.remove(s.idle)
		s.idle.wake()
		s.idle = nil
	}
}

// nextEpoch advances to the epoch of the next request, wrapping around to 1.
func (s *shareSession) nextEpoch() { s.epoch = max(s.epoch+1, 1) }

func (s *shareSession) add(topics []kmsg.ShareFetchRequestTopic) {
	for _, t := range topics {
		for _, p := range t.Partitions {
			part := sharePart{t.TopicID, p.Partition}
			if _, ok := s.mustInclude[part]; !ok {
				s.endIdle()
				s.parts = append(s.parts, part)
				s.mustInclude[part] = true
			}
		}
	}
}

func (s *shareSession) forget(topics []kmsg.ShareFetchRequestForgottenTopicsData) {
	for _, t := range topics {
		for _, p := range t.Partitions {
			delete(s.mustInclude, sharePart{t.TopicID, p})
		}
	}
	s.parts = slices.DeleteFunc(s.parts, func(part sharePart) bool {
		_, ok := s.mustInclude[part]
		return !ok
	})
}

// session returns the session of a request, or an error code if the session is unknown
// or epoch is not the next one.
func (g *shareGroup) session(key shareSessionKey, epoch int32) (*shareSession, int16) {
	s := g.sessions[key]
	switch {
	case s == nil:
		return nil, kerr.ShareSessionNotFound.Code
	case epoch != -1 && epoch != s.epoch:
		return nil, kerr.InvalidShareSessionEpoch.Code
	}
	return s, 0
}

// addSession adds a session, which replaces the member's former one at that node. The
// member keeps the records that it has acquired in that one.
func (g *shareGroup) addSession(s *shareSession) {
	sg, old := g.all, g.sessions[s.shareSessionKey]
	if old != nil {
		old.endIdle()
	}
	g.sessions[s.shareSessionKey] = s
	sg.mu.Lock()
	if old == nil {
		sg.sessions[s.node]++
	}
	_, known := sg.conns[s.conn]
	sg.conns[s.conn] = struct{}{}
	sg.mu.Unlock()
	if !known {
		s.conn.onEnd(func() { sg.connEnded(s.conn) })
	}
}

// tooManySessions reports whether the node is at its session limit.
func (g *shareGroup) tooManySessions(s *shareSession) bool {
	limit := g.configured().sessions
	g.all.mu.Lock()
	defer g.all.mu.Unlock()
	return g.sessions[s.shareSessionKey] == nil && g.all.sessions[s.node] >= limit
}

// endSession closes a session and releases the records that its member acquired in it.
func (g *shareGroup) endSession(s *shareSession) {
	delete(g.sessions, s.shareSessionKey)
	g.all.mu.Lock()
	g.all.sessions[s.node]--
	g.all.mu.Unlock()
	s.endIdle()
	for _, part := range s.parts {
		if b := g.cut[part]; b != nil {
			b.release(g.configured().deliveries, func(r cutRecord) bool { return r.member == s.member })
		}
	}
	g.apply(g.locks.release(s.member, func(p sharePart, node int32) bool {
		_, ok := s.mustInclude[p]
		return ok && node == s.node
	}))
}

// connEnded closes the sessions that a connection created.
func (sg *shareGroups) connEnded(c *conn) {
	sg.mu.Lock()
	delete(sg.conns, c)
	sg.mu.Unlock()
	sg.each(func(g *shareGroup) {
		for _, s := range g.sessions {
			if s.conn == c {
				g.endSession(s)
			}
		}
	})
}

// hasSession reports whether a member has a session with a node.
func (g *shareGroup) hasSession(member string, node int32) bool {
	return g.sessions[shareSessionKey{member, node}] != nil
}

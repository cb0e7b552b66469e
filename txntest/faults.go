package txntest

import (
	"cmp"
	"fmt"
	"time"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// Action is what happens to a request that matches a [Fault].
type Action uint8

const (
	// Refuse closes the connection before it reads the request, and closes
	// the next connection to that node as soon as it is established.
	Refuse Action = iota + 1
	// CutBefore reads the request and closes the connection. Nothing is
	// applied.
	CutBefore
	// CutAfter applies the request, drops the response and closes the connection.
	CutAfter
	// Delay applies the request and holds the response for Fault.Delay, or until
	// Remove if that is 0.
	Delay
	// Duplicate applies the request twice. The client gets the first
	// response.
	Duplicate
	// Answer does not apply the request, and responds with Fault.Code in every
	// error code field of the response.
	Answer
)

var actions = map[Action]faultnet.Action{
	Refuse: faultnet.Refuse, CutBefore: faultnet.CutBefore, CutAfter: faultnet.CutAfter,
	Delay: faultnet.Delay, Duplicate: faultnet.Duplicate, Answer: faultnet.Answer,
}

// Wildcards for [Fault].
const (
	// AnyKey as Fault.Key matches every API key.
	AnyKey int16 = -1
	// AnyNode as Fault.Node matches every node.
	AnyNode int32 = -1
)

// Fault describes which client requests to affect, and how. The cluster's
// internal requests are never affected.
type Fault struct {
	// Key is the API key to match, or -1 ([AnyKey]) for all, including the
	// requests that set up a connection.
	Key int16
	// Node is the destination node to match, or -1 ([AnyNode]) for all. The zero
	// value matches only node 0.
	Node int32
	// Skip is the number of matching requests to let through first.
	Skip int
	// Times is how many requests are affected after that: 0 means one, -1
	// all.
	Times int
	// Action is applied to each affected request.
	Action Action
	// Code is the error code for Answer.
	Code int16
	// Delay is how long the Delay action holds the response. It also delays
	// CutAfter and Answer.
	Delay time.Duration
}

// Injection is an active fault. It is safe for concurrent use.
type Injection struct {
	inj *faultnet.Injection
	err error
}

// Inject activates a fault. If several faults match a request, only the one
// that was injected first applies.
func (c *Cluster) Inject(f Fault) *Injection {
	var err error
	if actions[f.Action] == 0 {
		err = fmt.Errorf("txntest: unknown Fault.Action %d", f.Action)
	}
	return &Injection{c.net.Inject(faultnet.Fault{
		Key: f.Key, Node: f.Node, Skip: f.Skip, Times: f.Times,
		Action: actions[f.Action], Code: f.Code, Delay: f.Delay,
	}), err}
}

// Hits returns how many requests the fault has affected. Always assert it in
// your test: a fault that matched no request proves nothing.
func (i *Injection) Hits() int { return i.inj.Hits() }

// Remove deactivates the fault and releases any responses it is holding. Remove
// is idempotent.
func (i *Injection) Remove() { i.inj.Remove() }

// Err returns why the fault could not be applied, or nil. Either the action is
// unknown, or the response has no error code field, in which case the
// connection was closed instead.
func (i *Injection) Err() error { return cmp.Or(i.err, i.inj.Err()) }

// Requests returns how many requests with this API key clients have sent since
// the start; -1 counts all.
func (c *Cluster) Requests(key int16) int { return c.net.Requests(key) }

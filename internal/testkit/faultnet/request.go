package faultnet

import (
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// ErrNoBody is returned by Decode and DecodeResponse when the body is not in the log: it is
// too large, belongs to a data request (see WithDataBodies), or has not arrived.
var ErrNoBody = errors.New("faultnet: body not logged")

// Request is a snapshot of a log entry. Call Log again to see later changes.
type Request struct {
	// Seq numbers the requests of a Net from 1, in the order they were written.
	Seq uint64
	// Conn numbers the connections of a Net from 1.
	Conn uint64
	// Addr is the address as the client dialed it.
	Addr string
	// Node is the broker's node ID if a Metadata response had named the address
	// by then, else Any (-1).
	Node int32

	Key           int16
	Version       int16
	CorrelationID int32
	// ClientID is empty for a null client ID as well.
	ClientID string
	// At is when the request's header had been written.
	At time.Time

	// Action is what a fault did to the request, 0 if none did.
	Action Action
	// Delivered means that all of the request was written to the broker's connection.
	Delivered bool
	// Served means that the broker responded, whether or not the client received the response.
	Served bool
	// Responded means that the client received a response, real or synthetic.
	Responded bool

	// Body is the encoded request without its header, nil if not logged. It is
	// shared: do not change it.
	Body []byte
	// Response is the encoded response that the client got, without its header, nil if not
	// logged. It is shared: do not change it.
	Response []byte

	make func() kmsg.Request
}

// Decode returns the request's body decoded. A key that kmsg does not know must
// have been registered with RegisterRequest.
func (r Request) Decode() (kmsg.Request, error) {
	req, err := r.empty()
	if err != nil {
		return nil, err
	}
	if r.Body == nil {
		return nil, ErrNoBody
	}
	if err := req.ReadFrom(r.Body); err != nil {
		return nil, fmt.Errorf("faultnet: decode %s v%d: %w", kmsg.NameForKey(r.Key), r.Version, err)
	}
	return req, nil
}

// DecodeResponse returns the decoded response that the client got.
func (r Request) DecodeResponse() (kmsg.Response, error) {
	req, err := r.empty()
	if err != nil {
		return nil, err
	}
	if r.Response == nil {
		return nil, ErrNoBody
	}
	return decodeResponse(req, r.Response)
}

// decodeResponse decodes the response to req. A broker responds to an unknown ApiVersions
// version with error 35 in version 0.
func decodeResponse(req kmsg.Request, body []byte) (kmsg.Response, error) {
	resp := req.ResponseKind()
	resp.SetVersion(req.GetVersion())
	if _, ok := resp.(*kmsg.ApiVersionsResponse); ok && len(body) > 1 && body[0] == 0 && body[1] == unsupportedVersion {
		resp.SetVersion(0)
	}
	if err := resp.ReadFrom(body); err != nil {
		return nil, fmt.Errorf("faultnet: decode response to %s v%d: %w", kmsg.NameForKey(req.Key()), req.GetVersion(), err)
	}
	return resp, nil
}

// empty returns an empty request of the same kind and version.
func (r Request) empty() (kmsg.Request, error) {
	var req kmsg.Request
	if r.make != nil {
		req = r.make()
	} else {
		req = kmsg.RequestForKey(r.Key)
	}
	if req == nil {
		return nil, fmt.Errorf("faultnet: unknown API key %d", r.Key)
	}
	req.SetVersion(r.Version)
	return req, nil
}

// flexible reports whether the request's header ends with tags. An unknown key must be a
// new one, and those are all flexible.
func (r Request) flexible() bool {
	req, err := r.empty()
	return err != nil || req.IsFlexible()
}

// flexibleResponse reports whether the response's header ends with tags.
func (r Request) flexibleResponse() bool {
	return r.Key != apiVersionsKey && r.flexible() // clients read it before they know versions
}

// Keys that the Net itself deals with.
const (
	produceKey          int16 = 0
	fetchKey            int16 = 1
	metadataKey         int16 = 3
	saslHandshakeKey    int16 = 17
	apiVersionsKey      int16 = 18
	shareFetchKey       int16 = 78
	shareAcknowledgeKey int16 = 79
)

// stripTags returns b after the tag section at its beginning, or nil if there is
// none.
func stripTags(b []byte) []byte {
	reader := kbin.Reader{Src: b}
	kmsg.SkipTags(&reader)
	if reader.Complete() != nil {
		return nil
	}
	return reader.Src
}

// RegisterRequest adds the type of a request that kmsg does not know, or replaces kmsg's.
// make returns a new, empty request.
func (n *Net) RegisterRequest(make func() kmsg.Request) {
	key := make().Key()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.requests[key] = make
	clear(n.flex)
}

package txntest

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// maxRequest is the largest frame that a node accepts, excluding the size
// prefix. It matches Kafka's socket.request.max.bytes.
const maxRequest = 100 << 20

// maxResponse is the largest frame that the proxy reads from kfake.
const maxResponse = 1 << 30

var errFrame = errors.New("txntest: invalid frame")

// readFrame reads one frame, size included.
func readFrame(r *bufio.Reader, limit int) ([]byte, error) {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, err
	}
	size := int(int32(binary.BigEndian.Uint32(head[:])))
	if size < 4 || size > limit {
		return nil, fmt.Errorf("%w: size %d", errFrame, size)
	}
	// The size may be wrong, so memory is allocated only as bytes arrive.
	frame := append(make([]byte, 0, 4+min(size, 1<<20)), head[:]...)
	for left := size; left > 0; {
		n := min(left, 1<<20)
		at := len(frame)
		frame = append(frame, make([]byte, n)...)
		if _, err := io.ReadFull(r, frame[at:]); err != nil {
			return nil, err
		}
		left -= n
	}
	return frame, nil
}

// request is a client request.
type request struct {
	key, version int16
	corr         int32
	clientID     string
	frame        []byte // as received, including the size prefix
	body         []byte // without the header

	// req is the decoded request, if the key has a handler.
	req kmsg.Request
}

// parse reads a request header. flexible reports whether the header for a key
// and version has tagged fields.
func parse(frame []byte, flexible func(key, version int16) bool) (*request, error) {
	b := kbin.Reader{Src: frame[4:]}
	r := &request{frame: frame, key: b.Int16(), version: b.Int16(), corr: b.Int32()}
	if id := b.NullableString(); id != nil {
		r.clientID = *id
	}
	if b.Complete() == nil && flexible(r.key, r.version) {
		kmsg.SkipTags(&b)
	}
	if err := b.Complete(); err != nil {
		return nil, err
	}
	r.body = b.Src
	return r, nil
}

// appendResponse appends the frame of a response. corr is the request's correlation ID.
func appendResponse(dst []byte, resp kmsg.Response, corr int32) []byte {
	dst = append(dst, 0, 0, 0, 0)
	dst = binary.BigEndian.AppendUint32(dst, uint32(corr))
	if flexibleResponse(resp) {
		dst = append(dst, 0)
	}
	dst = resp.AppendTo(dst)
	binary.BigEndian.PutUint32(dst, uint32(len(dst)-4))
	return dst
}

// flexibleResponse reports whether a response header has tagged fields. The
// ApiVersions header never does, because clients read it before negotiating
// versions.
func flexibleResponse(resp kmsg.Response) bool {
	return resp.Key() != int16(kmsg.ApiVersions) && resp.RequestKind().IsFlexible()
}

// decodeResponse decodes the frame of the response to req.
func decodeResponse(req kmsg.Request, frame []byte) (kmsg.Response, error) {
	resp := req.ResponseKind()
	resp.SetVersion(req.GetVersion())
	b := kbin.Reader{Src: frame[8:]}
	if resp.Key() == int16(kmsg.ApiVersions) {
		if len(b.Src) > 1 && int16(binary.BigEndian.Uint16(b.Src)) == kerr.UnsupportedVersion.Code {
			resp.SetVersion(0) // kfake responds in v0 if the requested version is too high
		}
	} else if req.IsFlexible() {
		kmsg.SkipTags(&b)
		if err := b.Complete(); err != nil {
			return nil, err
		}
	}
	if err := resp.ReadFrom(b.Src); err != nil {
		return nil, fmt.Errorf("decode response to %s v%d: %w", kmsg.NameForKey(req.Key()), req.GetVersion(), err)
	}
	return resp, nil
}

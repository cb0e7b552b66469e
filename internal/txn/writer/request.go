package writer

import (
	"cmp"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// request is a Produce request to one broker, with at most one batch per partition. It
// encodes directly from the batches' buffers, because kmsg's request type would need each
// batch copied into a contiguous slice.
type request struct {
	tx         *transaction
	sink       *sink
	batches    []*batch  // sorted by topic
	one        [1]*batch // initial backing array of batches
	topics     int       // how many topics the batches belong to
	size       int       // upper bound, excluding the transactional ID and the fields before the topics
	since      time.Time // when the request was created
	timeout    int32     // ms
	maxVersion int16
	version    int16

	contents atomic.Uint32 // whether the batches are written or withheld; contentsOpen until that is decided

	// Set under Writer.mu when the request completes.
	done       bool
	resp       *kmsg.ProduceResponse
	maybeSent  bool // the batches may have reached the broker
	err        error
	retry      transport.Retry                // describes the retried batches; Attempt is 0 if there are none
	backingOff map[time.Duration][]*partition // the partitions that back off after this request, by their pause
}

// Values of request.contents. A request may wait a long time for its connection. If its
// transaction is aborted meanwhile, the abort does not wait, and the request is encoded
// without topics, which the broker treats as a no-op. Otherwise the batches would arrive
// after the abort. Before TV2 they would even become part of the next transaction, which
// has the same epoch (TestRequestOfAnAbortedTransactionIsEmpty).
//
// The request is still sent because kgo cannot withdraw one without closing the connection. Keeping the
// topics and sending null records makes some brokers disconnect.
const (
	contentsOpen     uint32 = iota // not encoded yet
	contentsBatches                // encoded with its batches, which a broker may have
	contentsWithheld               // was or will be encoded without batches
)

// maybeWritten reports whether a broker may have the request's batches.
func (q *request) maybeWritten() bool { return q.contents.Load() == contentsBatches }

// withhold keeps the batches out of the request. It returns false if it is too late.
func (q *request) withhold() bool {
	return q.contents.CompareAndSwap(contentsOpen, contentsWithheld) || q.contents.Load() == contentsWithheld
}

// withBatches decides whether AppendTo encodes the batches. kgo may call AppendTo again
// for a new connection if it could write nothing to the old one. That call omits the
// batches: the broken connection may mean an outage, after which Txn.Own has to check for a lost
// marker before the retry.
func (q *request) withBatches() bool {
	if q.maybeWritten() {
		return false
	}
	if q.tx.state.Load() != txActive || q.tx.sessionDead() {
		q.withhold()
	} else {
		q.contents.CompareAndSwap(contentsOpen, contentsBatches)
	}
	return q.maybeWritten() && q.tx.state.Load() != txSettled
}

// batchOverhead bounds the bytes that a batch adds to a request beyond its own and the
// topic name: the topic ID, lengths and tags, if it is the topic's only batch.
const batchOverhead = 32

// takes reports whether b can be added.
func (q *request) takes(b *batch) bool {
	return b.p.tx == q.tx && q.size+q.sizeOf(b) <= q.tx.w.maxRequest
}

// sizeOf returns an upper bound on the bytes that b adds to a request.
func (*request) sizeOf(b *batch) int { return b.len() + batchOverhead + len(b.p.topic.name) }

// add puts b in the request. From then on, b counts as in flight.
func (q *request) add(b *batch) {
	p := b.p
	b.state = batchSent
	b.req = q
	b.sentLen = len(b.buf)
	p.inflight++
	p.inflightAt = q.sink
	p.lastReq = q
	q.batches = append(q.batches, b)
	q.size += q.sizeOf(b)
}

// complete sets the fields that depend on the full set of batches.
func (q *request) complete() {
	slices.SortStableFunc(q.batches, func(a, b *batch) int { return cmp.Compare(a.p.topic.order, b.p.topic.order) })
	// From version 12 on, a broker adds the partitions of a Produce to the transaction,
	// which only TV2 allows. Version 13 uses topic IDs instead of names.
	q.maxVersion = 11
	if q.tx.tv2 {
		q.maxVersion = 13
	}
	for rest := q.batches; len(rest) > 0; rest = rest[sameTopic(rest):] {
		q.topics++
		if q.tx.tv2 && rest[0].p.topicID == ([16]byte{}) {
			q.maxVersion = 12
		}
	}
	if q.tx.tv2 {
		q.beginStep()
	}
}

// sameTopic returns the number of leading batches that share a topic.
func sameTopic(batches []*batch) int {
	n := 1
	for n < len(batches) && batches[n].p.topic == batches[0].p.topic {
		n++
	}
	return n
}

// Key returns the key of Produce.
func (*request) Key() int16 { return keyProduce }

// MaxVersion returns the highest version that the request may have; see complete.
func (q *request) MaxVersion() int16 { return q.maxVersion }

// NeededVersion returns the lowest usable version: 12 with TV2, and otherwise 3, the
// first with v2 record batches.
func (q *request) NeededVersion() int16 {
	if q.tx.tv2 {
		return 12
	}
	return 3
}

func (q *request) SetVersion(v int16) { q.version = v }
func (q *request) GetVersion() int16  { return q.version }
func (q *request) IsFlexible() bool   { return q.version >= 9 }
func (q *request) Timeout() int32     { return q.timeout }

// ResponseKind returns an empty response.
func (q *request) ResponseKind() kmsg.Response {
	resp := kmsg.NewPtrProduceResponse()
	resp.Version = q.version
	return resp
}

// ReadFrom fails: only brokers read requests.
func (*request) ReadFrom([]byte) error {
	return errors.New("the writer's Produce request cannot be decoded")
}

// AppendTo encodes the request.
func (q *request) AppendTo(dst []byte) []byte {
	id := q.tx.w.transactionalID
	topics := 0
	withBatches := q.withBatches()
	if withBatches {
		topics = q.topics
		dst = slices.Grow(dst, q.size+len(id)+64)
	}
	flexible := q.IsFlexible()
	if flexible {
		dst = kbin.AppendCompactNullableString(dst, &id)
	} else {
		dst = kbin.AppendNullableString(dst, &id)
	}
	dst = kbin.AppendInt16(dst, -1) // acks: all
	dst = kbin.AppendInt32(dst, q.timeout)
	if flexible {
		dst = kbin.AppendCompactArrayLen(dst, topics)
	} else {
		dst = kbin.AppendArrayLen(dst, topics)
	}
	if withBatches {
		for rest := q.batches; len(rest) > 0; {
			n := sameTopic(rest)
			dst = q.appendTopic(dst, rest[:n], flexible)
			rest = rest[n:]
		}
	}
	if flexible {
		dst = append(dst, 0) // no tags
	}
	return dst
}

func (q *request) appendTopic(dst []byte, batches []*batch, flexible bool) []byte {
	p := batches[0].p
	switch {
	case q.version >= 13:
		dst = append(dst, p.topicID[:]...)
	case flexible:
		dst = kbin.AppendCompactString(dst, p.topic.name)
	default:
		dst = kbin.AppendString(dst, p.topic.name)
	}
	if flexible {
		dst = kbin.AppendCompactArrayLen(dst, len(batches))
	} else {
		dst = kbin.AppendArrayLen(dst, len(batches))
	}
	for _, b := range batches {
		dst = kbin.AppendInt32(dst, b.p.id)
		if flexible {
			dst = kbin.AppendUvarint(dst, uint32(b.len())+1) // a compact length
		} else {
			dst = kbin.AppendInt32(dst, int32(b.len()))
		}
		dst = append(append(dst, b.header[:]...), b.buf...)
		if flexible {
			dst = append(dst, 0) // no tags
		}
	}
	if flexible {
		dst = append(dst, 0)
	}
	return dst
}

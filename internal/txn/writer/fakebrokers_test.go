package writer_test

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// fakeBrokers is a produce lane with the brokers behind it. They check requests as
// Kafka does, and append the records of those that they accept. Each node serves one
// request at a time.
type fakeBrokers struct {
	version   int16         // the highest of Produce
	delay     time.Duration // before each response
	connected chan struct{} // if set, requests are encoded when it is closed
	leader    func() int32  // of every partition; nil if any node accepts it

	concurrentDone bool // a response does not wait for the callback of the previous one, as on a real lane

	mu       sync.Mutex
	handle   func(node int32, n int, req *kmsg.ProduceRequest) *reply // n counts from 0; nil for the usual response
	serving  map[int32]chan struct{}                                  // by node, closed when its last request completes
	logs     map[string]*fakeLog
	names    map[[16]byte]string
	faults   []error // rules that requests broke
	requests []sentRequest
	last     kmsg.Request
	inflight int
	most     int // that were in flight concurrently

	handling sync.Mutex // held in calls of handle, so that these need no lock
}

// reply is what happens to a request instead of the usual.
type reply struct {
	wait   <-chan struct{} // before anything else
	append bool            // the records, whatever the response is; without it, only if all else is as usual
	code   int16           // for all partitions
	codes  func(p int32) int16
	edit   func(*kmsg.ProduceResponse)
	empty  bool  // the response names no partition
	err    error // instead of a response
	unsent bool  // err came before a byte was written
	again  bool  // the request is encoded once more before err, as for a new connection
}

type sentRequest struct {
	node      int32
	version   int16
	size      int
	batches   []sentBatch
	sent      time.Time
	responded time.Time
}

type sentBatch struct {
	topic     string
	partition int32
	seq       int32
	n         int
	epoch     int16
}

func newFakeBrokers(c *fakeCluster) *fakeBrokers {
	f := &fakeBrokers{version: 13, serving: make(map[int32]chan struct{}), logs: make(map[string]*fakeLog), names: make(map[[16]byte]string)}
	for name, t := range c.topics {
		f.names[t.ID] = name
	}
	return f
}

// first has the first n requests get a reply. The others are served as usual.
func (f *fakeBrokers) first(n int, r reply) {
	f.set(func(_ int32, i int, _ *kmsg.ProduceRequest) *reply {
		if i >= n {
			return nil
		}
		return &r
	})
}

// holdFirst delays the first response until release is called.
func (f *fakeBrokers) holdFirst() (release func()) {
	hold := make(chan struct{})
	f.first(1, reply{append: true, wait: hold})
	return func() { close(hold) }
}

func (f *fakeBrokers) set(handle func(node int32, n int, req *kmsg.ProduceRequest) *reply) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.handle = handle
}

func (f *fakeBrokers) Produce(node int32, req kmsg.Request, written func(), done func(kmsg.Response, bool, error)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	before, served := f.serving[node], make(chan struct{})
	f.serving[node] = served
	go func() {
		resp, maybeSent, err := f.serve(node, req, before, written)
		if f.concurrentDone {
			close(served)
		} else {
			defer close(served)
		}
		done(resp, maybeSent, err)
	}()
}

func (f *fakeBrokers) serve(node int32, req kmsg.Request, before <-chan struct{}, written func()) (_ kmsg.Response, maybeSent bool, _ error) {
	if f.connected != nil {
		<-f.connected
	}
	version := min(f.version, req.MaxVersion())
	if version < req.(interface{ NeededVersion() int16 }).NeededVersion() {
		return nil, false, kerr.UnsupportedVersion
	}
	req.SetVersion(version)
	n, body := f.receive(node, req)
	written()
	if before != nil {
		<-before
	}
	if f.delay > 0 {
		time.Sleep(f.delay) // the bubble's clock
	}
	r := f.reply(node, n, body)
	if r.wait != nil {
		<-r.wait
	}
	resp := f.respond(node, body, r)
	f.mu.Lock()
	f.inflight--
	f.requests[n].responded = time.Now()
	f.mu.Unlock()
	if r.again {
		f.receive(node, req)
	}
	if r.err != nil {
		return nil, !r.unsent, r.err
	}
	return resp, true, nil
}

func (f *fakeBrokers) reply(node int32, n int, req *kmsg.ProduceRequest) *reply {
	f.mu.Lock()
	handle := f.handle
	f.mu.Unlock()
	if handle != nil {
		f.handling.Lock()
		defer f.handling.Unlock()
		if r := handle(node, n, req); r != nil {
			return r
		}
	}
	return &reply{append: true}
}

// receive has a request encoded, and notes and returns what it says.
func (f *fakeBrokers) receive(node int32, req kmsg.Request) (n int, _ *kmsg.ProduceRequest) {
	raw := req.AppendTo(nil)
	body := kmsg.NewPtrProduceRequest()
	body.Version = req.GetVersion()
	err := body.ReadFrom(raw)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.checkf(err == nil, "unreadable request: %v", err)
	f.checkf(body.Acks == -1 && body.TransactionID != nil && *body.TransactionID == "fake", "acks or transactional ID are wrong")
	s := sentRequest{node: node, version: body.Version, size: len(raw), sent: time.Now()}
	seen := make(map[string]bool)
	for i := range body.Topics {
		name, _ := f.topicName(body.Version, &body.Topics[i])
		f.checkf(!seen[name], "topic %q twice in a request", name)
		seen[name] = true
		for _, rp := range body.Topics[i].Partitions {
			key := fmt.Sprintf("%s/%d", name, rp.Partition)
			f.checkf(!seen[key], "partition %s twice in a request", key)
			seen[key] = true
			b, _, err := readBatch(rp.Records)
			f.checkf(err == nil, "%s: %v", key, err)
			s.batches = append(s.batches, sentBatch{name, rp.Partition, b.FirstSequence, int(b.NumRecords), b.ProducerEpoch})
		}
	}
	f.last, f.requests = req, append(f.requests, s)
	f.inflight++
	f.most = max(f.most, f.inflight)
	return len(f.requests) - 1, body
}

func (f *fakeBrokers) respond(node int32, req *kmsg.ProduceRequest, r *reply) *kmsg.ProduceResponse {
	f.mu.Lock()
	defer f.mu.Unlock()
	resp := kmsg.NewPtrProduceResponse()
	resp.Version = req.Version
	for i := range req.Topics {
		rt := &req.Topics[i]
		response := kmsg.NewProduceResponseTopic()
		response.Topic, response.TopicID = rt.Topic, rt.TopicID
		name, known := f.topicName(req.Version, rt)
		for j := range rt.Partitions {
			rp := &rt.Partitions[j]
			ap := kmsg.NewProduceResponseTopicPartition()
			ap.Partition, ap.ErrorCode, ap.BaseOffset, ap.LogAppendTime = rp.Partition, r.code, -1, -1
			if r.codes != nil {
				ap.ErrorCode = r.codes(rp.Partition)
			}
			switch {
			case !r.append && (ap.ErrorCode != 0 || r.err != nil || r.empty):
			case !known:
				ap.ErrorCode = kerr.UnknownTopicID.Code
			case f.leader != nil && f.leader() != node:
				ap.ErrorCode = kerr.NotLeaderForPartition.Code
			default:
				ap.ErrorCode, ap.BaseOffset = f.append(name, rp)
				if r.code != 0 {
					ap.ErrorCode = r.code
				}
			}
			response.Partitions = append(response.Partitions, ap)
		}
		resp.Topics = append(resp.Topics, response)
	}
	if r.empty {
		resp.Topics = nil
	}
	if r.edit != nil {
		r.edit(resp)
	}
	return resp
}

func (f *fakeBrokers) topicName(version int16, rt *kmsg.ProduceRequestTopic) (string, bool) {
	if version < 13 {
		return rt.Topic, true
	}
	name, ok := f.names[rt.TopicID]
	return name, ok
}

func (f *fakeBrokers) checkf(ok bool, format string, args ...any) {
	if !ok {
		f.faults = append(f.faults, fmt.Errorf(format, args...))
	}
}

// broken returns the rules that requests broke.
func (f *fakeBrokers) broken() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return errors.Join(f.faults...)
}

// sent returns the requests that were sent.
func (f *fakeBrokers) sent() []sentRequest {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]sentRequest(nil), f.requests...)
}

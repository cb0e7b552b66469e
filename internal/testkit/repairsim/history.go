package repairsim

import (
	"encoding/binary"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// history is what the processes have sent, noticed and reported. It says why a marker was not repaired.
type history struct {
	mu       sync.Mutex
	topics   map[[16]byte]string
	requests []request
	signs    []event // the names of failed requests that point to an outage
	reports  []event // log messages and errors
	deaths   []event
	offline  map[topicPartition]int // in how many outages
}

type event struct {
	at   time.Time
	proc *process // nil: the operator
	text string
}

// request is one that changes a transaction.
type request struct {
	event

	key      kmsg.Key
	id       string
	epoch    int16 // -1 in a takeover
	to       []topicPartition
	offsets  []place // of a TxnOffsetCommit
	isCommit bool
	offline  []topicPartition // those of to that had no leader
}

func (r request) isWrite() bool { return r.key == kmsg.Produce || r.key == kmsg.TxnOffsetCommit }

func (r request) isTakeover() bool { return r.key == kmsg.InitProducerID && r.epoch < 0 }

func (h *history) nameTopic(id [16]byte, name string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.topics == nil {
		h.topics = make(map[[16]byte]string)
	}
	h.topics[id] = name
}

func (h *history) addSign(p *process, key int16)     { h.add(&h.signs, p, kmsg.NameForKey(key)) }
func (h *history) addDeath(p *process)               { h.add(&h.deaths, p, "") }
func (h *history) addReport(p *process, text string) { h.add(&h.reports, p, text) }

func (h *history) add(to *[]event, p *process, text string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	*to = append(*to, event{time.Now(), p, text})
}

// countOutage adds n to the outages that the partitions are in.
func (h *history) countOutage(partitions []leader, n int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.offline == nil {
		h.offline = make(map[topicPartition]int)
	}
	for _, p := range partitions {
		h.offline[p.topicPartition] += n
	}
}

// addOperator records an operator's abort, which to the application is a takeover.
func (h *history) addOperator(id string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.requests = append(h.requests, request{event: event{at: time.Now()}, key: kmsg.InitProducerID, id: id, epoch: -1})
}

var transactionalKeys = []kmsg.Key{kmsg.Produce, kmsg.TxnOffsetCommit, kmsg.AddPartitionsToTxn, kmsg.AddOffsetsToTxn, kmsg.EndTxn, kmsg.InitProducerID}

func (h *history) addRequest(p *process, sent faultnet.Request) {
	if !slices.Contains(transactionalKeys, kmsg.Key(sent.Key)) {
		return
	}
	decoded, err := sent.Decode()
	if err != nil {
		p.w.Errorf("%s has sent a malformed request: %v", p.name, err)
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	r := request{event: event{at: time.Now(), proc: p}, key: kmsg.Key(sent.Key)}
	switch req := decoded.(type) {
	case *kmsg.ProduceRequest:
		const epochInBatch = 51
		if req.TransactionID == nil || len(req.Topics) == 0 { // a claim log's own record, or withheld batches
			return
		}
		for _, rt := range req.Topics {
			for _, rp := range rt.Partitions {
				r.id, r.epoch = *req.TransactionID, int16(binary.BigEndian.Uint16(rp.Records[epochInBatch:]))
				r.to = append(r.to, topicPartition{rt.Topic + h.topics[rt.TopicID], rp.Partition})
			}
		}
	case *kmsg.AddPartitionsToTxnRequest:
		r.id, r.epoch = req.TransactionalID, req.ProducerEpoch
		for _, rt := range req.Topics {
			for _, partition := range rt.Partitions {
				r.to = append(r.to, topicPartition{rt.Topic, partition})
			}
		}
	case *kmsg.TxnOffsetCommitRequest:
		r.id, r.epoch, r.to = req.TransactionalID, req.ProducerEpoch, []topicPartition{groupPartition(req.Group)}
		for _, rt := range req.Topics {
			for _, rp := range rt.Partitions {
				r.offsets = append(r.offsets, place{req.Group, rp.Partition})
			}
		}
	case *kmsg.AddOffsetsToTxnRequest:
		r.id, r.epoch, r.to = req.TransactionalID, req.ProducerEpoch, []topicPartition{groupPartition(req.Group)}
	case *kmsg.EndTxnRequest:
		r.id, r.epoch, r.isCommit = req.TransactionalID, req.ProducerEpoch, req.Commit
	case *kmsg.InitProducerIDRequest:
		r.id, r.epoch = *req.TransactionalID, req.ProducerEpoch
	}
	r.offline = slices.DeleteFunc(slices.Clone(r.to), func(to topicPartition) bool { return h.offline[to] == 0 })
	h.requests = append(h.requests, r)
	p.w.logf("    %s: %s of %s, epoch %d %v, commit: %v", p.name, r.key.Name(), r.id, r.epoch, r.to, r.isCommit)
}

// snapshot returns a copy that needs no lock.
func (h *history) snapshot() *history {
	h.mu.Lock()
	defer h.mu.Unlock()
	return &history{requests: slices.Clone(h.requests), signs: slices.Clone(h.signs), reports: slices.Clone(h.reports), deaths: slices.Clone(h.deaths)}
}

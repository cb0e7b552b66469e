package shareconsumer_test

import (
	"encoding/binary"
	"maps"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
)

func (k *kit) inject(key kmsg.Key, a faultnet.Action, times int, code int16) *faultnet.Injection {
	return k.Net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Times: times, Action: a, Code: code})
}

// edit lets fn inspect and modify the responses for an API key.
func (k *kit) edit(key kmsg.Key, fn func(kmsg.Request, kmsg.Response)) *faultnet.Injection {
	return k.Net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite, Edit: fn})
}

// onFetch calls fn with each ShareFetch request and its response, which fn may modify.
func (k *kit) onFetch(fn func(*kmsg.ShareFetchRequest, *kmsg.ShareFetchResponse)) *faultnet.Injection {
	return k.edit(kmsg.ShareFetch, func(req kmsg.Request, resp kmsg.Response) {
		fn(req.(*kmsg.ShareFetchRequest), resp.(*kmsg.ShareFetchResponse))
	})
}

// partitionsOf returns the partitions of a response.
func partitionsOf(resp *kmsg.ShareFetchResponse) (ps []*kmsg.ShareFetchResponseTopicPartition) {
	for i := range resp.Topics {
		for j := range resp.Topics[i].Partitions {
			ps = append(ps, &resp.Topics[i].Partitions[j])
		}
	}
	return ps
}

// fetchesTo counts the fetches that a node was sent.
func (k *kit) fetchesTo(node int32) int {
	n := 0
	for _, r := range k.Net.Log() {
		if r.Key == int16(kmsg.ShareFetch) && r.Node == node {
			n++
		}
	}
	return n
}

// ackedIn counts, by session epoch, the acknowledgements that fetches carry.
func (k *kit) ackedIn() (count func(epoch int32) (fetches, acks int)) {
	var mu sync.Mutex
	fetches, acks := make(map[int32]int), make(map[int32]int)
	k.Net.Inject(faultnet.Fault{Key: int16(kmsg.ShareFetch), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite, Match: func(r faultnet.Request) bool {
		req, err := r.Decode()
		if err != nil {
			k.Error(err)
			return false
		}
		f := req.(*kmsg.ShareFetchRequest)
		mu.Lock()
		defer mu.Unlock()
		fetches[f.ShareSessionEpoch]++
		for _, rt := range f.Topics {
			for _, rp := range rt.Partitions {
				acks[f.ShareSessionEpoch] += len(rp.AcknowledgementBatches)
			}
		}
		return false
	}})
	return func(epoch int32) (int, int) {
		mu.Lock()
		defer mu.Unlock()
		return fetches[epoch], acks[epoch]
	}
}

// acksSent sees how each offset of partition 0 is acknowledged, whichever request
// carries it. The last one counts.
func (k *kit) acksSent() func() map[int64]int8 {
	var mu sync.Mutex
	sent := make(map[int64]int8)
	batch := func(part int32, first, last int64, types []int8) {
		for o := first; o <= last && part == 0; o++ {
			sent[o] = types[min(int(o-first), len(types)-1)]
		}
	}
	k.Net.Inject(faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite, Match: func(r faultnet.Request) bool {
		if r.Key != int16(kmsg.ShareFetch) && r.Key != int16(kmsg.ShareAcknowledge) {
			return false
		}
		req, err := r.Decode()
		if err != nil {
			k.Error(err)
			return false
		}
		mu.Lock()
		defer mu.Unlock()
		switch req := req.(type) {
		case *kmsg.ShareFetchRequest:
			for _, rt := range req.Topics {
				for _, rp := range rt.Partitions {
					for _, b := range rp.AcknowledgementBatches {
						batch(rp.Partition, b.FirstOffset, b.LastOffset, b.AcknowledgeTypes)
					}
				}
			}
		case *kmsg.ShareAcknowledgeRequest:
			for _, rt := range req.Topics {
				for _, rp := range rt.Partitions {
					for _, b := range rp.AcknowledgementBatches {
						batch(rp.Partition, b.FirstOffset, b.LastOffset, b.AcknowledgeTypes)
					}
				}
			}
		}
		return false
	}})
	return func() map[int64]int8 {
		mu.Lock()
		defer mu.Unlock()
		return maps.Clone(sent)
	}
}

// results counts the results of a consumer's acknowledgements: all, and those
// without an error.
type results struct {
	mu        sync.Mutex
	all, good int
}

func (r *results) opt() shareconsumer.Opt {
	return shareconsumer.OnAcks(func(rs shareconsumer.AckResults) {
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, res := range rs {
			n := int(res.Last - res.First + 1)
			r.all += n
			if res.Err == nil {
				r.good += n
			}
		}
	})
}

func (r *results) count() (all, good int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.all, r.good
}

// batchesOf splits what a fetch returns of a partition. The batches are parts of
// records: to change one changes the response.
func batchesOf(records []byte) [][]byte {
	var all [][]byte
	for len(records) > 12 {
		size := 12 + int(binary.BigEndian.Uint32(records[8:]))
		if size > len(records) {
			break
		}
		all = append(all, records[:size:size])
		records = records[size:]
	}
	return all
}

// atAnotherEpoch has a broker find that the request is not the next of its session.
func atAnotherEpoch(r kmsg.Request) {
	switch r := r.(type) {
	case *kmsg.ShareFetchRequest:
		r.ShareSessionEpoch += 7
	case *kmsg.ShareAcknowledgeRequest:
		r.ShareSessionEpoch += 7
	}
}

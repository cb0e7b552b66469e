package txntest

import (
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// fetchStep is one request to kfake. kfake has one limit for all partitions of a request, so a partition with
// a limit of its own needs a step of its own.
type fetchStep struct {
	parts      []sharePart
	maxRecords int64
}

// steps divides the partitions of a fetch into requests. stalled counts those that can deliver nothing.
func (f *shareFetch) steps(parts []sharePart) (steps []fetchStep, stalled int) {
	rest := fetchStep{parts: make([]sharePart, 0, len(parts)), maxRecords: math.MaxInt32}
	for _, part := range parts {
		switch n, isLimited := f.maxRecordsOf(part); {
		case !isLimited:
			rest.parts = append(rest.parts, part)
		case n == 0:
			stalled++
		default:
			steps = append(steps, fetchStep{[]sharePart{part}, n})
		}
	}
	if len(rest.parts) > 0 || len(steps) == 0 { // kfake checks the client's ACLs even without partitions
		steps = append(steps, rest)
	}
	turn := int(f.s.epoch) % len(steps) // or the first step could starve the others
	return slices.Concat(steps[turn:], steps[:turn]), stalled
}

// maxRecordsOf returns a partition's own limit, if it has one.
func (f *shareFetch) maxRecordsOf(part sharePart) (n int64, isLimited bool) {
	g := f.g
	aborted := g.abortedIn(part, f.c.node)
	if aborted != nil {
		g.noteCutBatch(part, aborted)
	}
	released := g.locks.redeliverable(part, g.configured().deliveries)
	if n, isLimited = maxNearLimit(released, g.configured().deliveries); isLimited || aborted == nil {
		return n, isLimited
	}
	next := aborted.start
	if cut := g.cut[part]; cut != nil && cut.has(next) {
		next = cut.last + 1
	}
	if hasUnfinished := len(released) > 0 || len(g.locks.parts[part]) > 0; hasUnfinished {
		next = max(next, g.ends[part])
	}
	n, isLimited = aborted.beforeStall(next, g.configured().window)
	return n + int64(len(released)), isLimited
}

// acquireCut locks the available records of the cut batches in parts, and returns how many they are.
func (f *shareFetch) acquireCut(parts []sharePart) int64 {
	n := int64(math.MaxInt32)
	if isRecordLimit := f.req.Version >= 2 && f.req.ShareAcquireMode == 1; isRecordLimit {
		n = int64(f.req.MaxRecords)
	}
	settings := f.g.configured()
	for _, part := range parts {
		if b := f.g.unfinishedCut(part); b != nil {
			if locked := b.acquire(f.s.member, n, f.g.now().Add(settings.lock), settings.deliveries); locked > 0 {
				return locked
			}
		}
	}
	return 0
}

// runSteps acquires up to left records in kfake, and returns the responses as one.
func (f *shareFetch) runSteps(steps []fetchStep, left int64) (*kmsg.ShareFetchResponse, error) {
	fetch := storeFetch
	if f.quota != nil {
		fetch = storeFetchWithin
	}
	all := kmsg.NewPtrShareFetchResponse()
	for _, step := range steps {
		if left <= 0 {
			step.parts = nil // for kfake 0 means no limit
		}
		req := *f.req
		req.MaxRecords = int32(min(left, step.maxRecords))
		resp, err := fetch(f.c.call, f.g.name, &req, step.parts)
		if err != nil || resp.ErrorCode != 0 {
			return resp, err
		}
		all.Topics = append(all.Topics, resp.Topics...)
		if resp.NodeEndpoints != nil {
			all.NodeEndpoints = resp.NodeEndpoints
		}
		left -= countAcquired(resp)
		if left <= 0 {
			break
		}
	}
	return all, nil
}

func countAcquired(resp *kmsg.ShareFetchResponse) (n int64) {
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			for _, r := range p.AcquiredRecords {
				n += r.LastOffset - r.FirstOffset + 1
			}
		}
	}
	return n
}

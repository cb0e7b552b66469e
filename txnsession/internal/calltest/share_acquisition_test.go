package calltest_test

import (
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// acquisition is a range of orders that a broker has locked for a member.
type acquisition struct {
	kmsg.ShareFetchResponseTopicPartitionAcquiredRecord
	partition int32
	by        string
	at        time.Time
}

// acquisitions is read from the ShareFetch responses. Poll cannot show every delivery, because it withholds or skips
// the records that are claimed.
type acquisitions struct {
	mu  sync.Mutex
	all []acquisition
}

// watch records what p acquires. Only one fault applies to a request, so this one also adds p's latency.
func (as *acquisitions) watch(p *process, latency time.Duration) {
	p.net.Inject(faultnet.Fault{
		Key: int16(kmsg.ShareFetch), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite, Delay: latency,
		Edit: func(_ kmsg.Request, resp kmsg.Response) { as.add(p.name, resp.(*kmsg.ShareFetchResponse)) },
	})
}

func (as *acquisitions) add(by string, resp *kmsg.ShareFetchResponse) {
	as.mu.Lock()
	defer as.mu.Unlock()
	for _, topic := range resp.Topics {
		for _, p := range topic.Partitions {
			for _, acquired := range p.AcquiredRecords {
				as.all = append(as.all, acquisition{acquired, p.Partition, by, time.Now()})
			}
		}
	}
}

// after returns the first acquisition of d's order with a higher delivery count than d's.
func (as *acquisitions) after(d *delivery) (acquisition, bool) {
	as.mu.Lock()
	defer as.mu.Unlock()
	i := slices.IndexFunc(as.all, func(a acquisition) bool {
		hasOrder := a.partition == d.Partition && a.FirstOffset <= d.Offset && d.Offset <= a.LastOffset
		return hasOrder && int(a.DeliveryCount) > int(d.DeliveryCount())
	})
	if i < 0 {
		return acquisition{}, false
	}
	return as.all[i], true
}

// reaches reports whether a member has acquired a record, or a later one of its partition.
func (as *acquisitions) reaches(r *kgo.Record) bool {
	as.mu.Lock()
	defer as.mu.Unlock()
	return slices.ContainsFunc(as.all, func(a acquisition) bool { return a.partition == r.Partition && a.LastOffset >= r.Offset })
}

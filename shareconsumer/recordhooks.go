package shareconsumer

import (
	"cmp"
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/txnsession"
)

func (h *hooks) buffered(r *kgo.Record) {
	for _, hook := range h.onBuffered {
		hook.OnFetchRecordBuffered(r)
	}
}

// readDirectly notifies the hooks of records that were fetched outside the group, and pass no buffer.
func (h *hooks) readDirectly(recs []*Record) {
	for _, r := range recs {
		h.buffered(r.Record)
		if r.lock != nil {
			r.lock.from.raw.keepContext(r.Record)
		}
	}
	h.polled(recs)
}

// reportStaged notifies the hooks of the records that a transaction has taken. It describes them by
// their locks, because the application may be producing the records themselves.
func (c *Consumer) reportStaged(s *txnsession.Session, recs []*lockedRecord) {
	transport.CallHooks(c.tc, func(hook txnsession.HookTxnRecord) {
		for _, r := range recs {
			p := r.from.partition
			hook.OnTxnRecord(s, txnsession.TxnRecord{
				Group: c.group, Topic: p.topic, Partition: p.key.partition, Offset: r.offset,
				Context: cmp.Or(r.from.raw.contexts[r.offset], context.Background()),
			})
		}
	})
}

package transport

import (
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// watcher is a hook installed on every kgo client. It invalidates a broker's cached
// versions when a connection opens or closes, because the broker may have restarted with
// different ones. It also stores the address of each broker that is dialed in brokerMetas,
// which supplies the seeds of new lanes, Client.BrokerMetadata and knownNodes.
type watcher struct{ c *Client }

func (w watcher) OnBrokerConnect(meta kgo.BrokerMetadata, _ time.Duration, _ net.Conn, err error) {
	w.c.versions.forget(meta.NodeID)
	w.c.brokerMetas.Store(meta.NodeID, meta)
	if err != nil {
		w.c.obstacles.dials.add(brokerAddress{meta.Host, meta.Port}, err)
	}
}

// OnBrokerRead forgets the failed dials, because a broker has responded. A successful write is no such proof:
//
//  1. All brokers die, and a dial to each fails.
//  2. A request takes a connection that has been idle since before the outage. TCP accepts the write.
//  3. Until each broker has been dialed again, errors would not say that no broker is reachable.
//
// Each connection begins with ApiVersions, so a broker that is back counts even if it is slow to serve other requests.
func (w watcher) OnBrokerRead(_ kgo.BrokerMetadata, _ int16, _ int, _, _ time.Duration, err error) {
	if err == nil {
		w.c.obstacles.dials.clear()
	}
}

func (w watcher) OnBrokerDisconnect(meta kgo.BrokerMetadata, _ net.Conn) {
	w.c.versions.forget(meta.NodeID)
}

// eventHooks returns hooks that pass every event of kgo on to the given ones, except for the
// creation and closing of a client. Metrics plugins register on creation, and panic if they
// register twice. Only the lookup lane has the user's hooks themselves.
//
// There is one for each interface that a hook implements, because kgo does extra work as soon as
// any hook implements some of them.
func eventHooks(hooks []kgo.Hook) (parts []kgo.Hook) {
	for _, h := range hooks {
		parts = slices.Concat(parts, brokerHooks(h), produceHooks(h), consumeHooks(h))
	}
	return parts
}

// brokerHooks returns a wrapper for each of h's hooks on connections and requests. The wrappers pass every event on,
// except that connectHook leaves out the dials that a lane has prevented.
func brokerHooks(h kgo.Hook) (parts []kgo.Hook) {
	if h, ok := h.(kgo.HookBrokerConnect); ok {
		parts = append(parts, connectHook{h})
	}
	if h, ok := h.(kgo.HookBrokerDisconnect); ok {
		parts = append(parts, struct{ kgo.HookBrokerDisconnect }{h})
	}
	if h, ok := h.(kgo.HookBrokerWrite); ok {
		parts = append(parts, struct{ kgo.HookBrokerWrite }{h})
	}
	if h, ok := h.(kgo.HookBrokerRead); ok {
		parts = append(parts, struct{ kgo.HookBrokerRead }{h})
	}
	if h, ok := h.(kgo.HookBrokerE2E); ok {
		parts = append(parts, struct{ kgo.HookBrokerE2E }{h})
	}
	if h, ok := h.(kgo.HookBrokerThrottle); ok {
		parts = append(parts, struct{ kgo.HookBrokerThrottle }{h})
	}
	return parts
}

// produceHooks returns a wrapper for each of h's hooks on produced records and batches.
func produceHooks(h kgo.Hook) (parts []kgo.Hook) {
	if h, ok := h.(kgo.HookProduceBatchWritten); ok {
		parts = append(parts, struct{ kgo.HookProduceBatchWritten }{h})
	}
	if h, ok := h.(kgo.HookProduceRecordBuffered); ok {
		parts = append(parts, struct{ kgo.HookProduceRecordBuffered }{h})
	}
	if h, ok := h.(kgo.HookProduceRecordPartitioned); ok {
		parts = append(parts, struct {
			kgo.HookProduceRecordPartitioned
		}{h})
	}
	if h, ok := h.(kgo.HookProduceRecordUnbuffered); ok {
		parts = append(parts, struct {
			kgo.HookProduceRecordUnbuffered
		}{h})
	}
	return parts
}

// consumeHooks returns a wrapper for each of h's hooks on groups, polls and fetched records.
func consumeHooks(h kgo.Hook) (parts []kgo.Hook) {
	if h, ok := h.(kgo.HookGroupManageError); ok {
		parts = append(parts, struct{ kgo.HookGroupManageError }{h})
	}
	if h, ok := h.(kgo.HookFetchBatchRead); ok {
		parts = append(parts, struct{ kgo.HookFetchBatchRead }{h})
	}
	if h, ok := h.(kgo.HookFetchRecordBuffered); ok {
		parts = append(parts, bufferedHook{h})
	}
	if h, ok := h.(kgo.HookFetchRecordUnbuffered); ok {
		parts = append(parts, unbufferedHook{h})
	}
	if h, ok := h.(kgo.HookPollStart); ok {
		parts = append(parts, struct{ kgo.HookPollStart }{h})
	}
	return parts
}

// bufferedHook and unbufferedHook leave out transaction markers. A loop fetches them for its own
// purposes, and a tracer would start a trace for each.
type (
	bufferedHook   struct{ to kgo.HookFetchRecordBuffered }
	unbufferedHook struct{ to kgo.HookFetchRecordUnbuffered }
)

func (h bufferedHook) OnFetchRecordBuffered(r *kgo.Record) {
	if !r.Attrs.IsControl() {
		h.to.OnFetchRecordBuffered(r)
	}
}

func (h unbufferedHook) OnFetchRecordUnbuffered(r *kgo.Record, polled bool) {
	if !r.Attrs.IsControl() {
		h.to.OnFetchRecordUnbuffered(r, polled)
	}
}

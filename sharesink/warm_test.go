package sharesink_test

import (
	"slices"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/replaytag"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// runWarm runs a worker with one task, whose first Put has up to 16 records instead of one. It reports to h, and its
// client has opts. The test must produce its records and inject its faults afterward.
//
// The worker first passes over a record that was replayed for another group. Unlike a quick Put, that raises the size
// of its fetches however slow the machine is, and the task sees nothing of it. The record has a topic of its own, so that
// the input still begins at offset 0.
func (k *kit) runWarm(cfg sharesink.Config, h *hooks, newTask func() sharesink.Task, opts ...kgo.Opt) *running {
	k.Helper()
	r := &kgo.Record{Topic: "warm-" + k.name}
	if k.real != nil {
		r.Topic = kafkatest.Topic(k, k.real, 1)
	} else {
		k.create(r.Topic)
	}
	r.Headers = append(r.Headers, replaytag.For(r, "other"))
	require.NoError(k, k.raw.ProduceSync(k.ctx(), r).FirstErr())
	cfg.Topics = append(slices.Clip(cfg.Topics), r.Topic)
	w := k.run(k.client(append(slices.Clip(opts), netclient.WithHooks(h))...), cfg, newTask)
	k.eventually(func() bool { a, _, _ := h.sum(); return a == 1 }, "the worker is warm")
	h.mu.Lock()
	defer h.mu.Unlock()
	h.commits = nil
	return w
}

// deliver increments the delivery count of the next n records, which must not have been delivered before.
func (k *kit) deliver(n int, opts ...shareconsumer.Opt) {
	k.Helper()
	c, err := shareconsumer.New(k.nc, k.name, append(opts, shareconsumer.Topics(k.in), shareconsumer.MaxRecords(int32(n)))...)
	require.NoError(k, err)
	defer func() { _ = c.Close(k.ctx()) }()
	for n > 0 {
		b, err := c.Poll(k.ctx(), n)
		require.NoError(k, err)
		for _, r := range b.Records {
			require.EqualValues(k, 1, r.DeliveryCount())
		}
		n -= len(b.Records)
	}
}

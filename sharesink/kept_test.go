package sharesink_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// database refuses records while it is down.
type database struct {
	outage time.Duration // from the first write on
	refuse func(rs []*shareconsumer.Record) error

	began   time.Time
	refused int            // writes
	most    int32          // deliveries of a record
	written map[string]int // by value
}

// write is for the Put or Flush of a task.
func (d *database) write(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
	if d.written == nil {
		d.began, d.written = time.Now(), make(map[string]int)
	}
	for _, r := range rs {
		d.most = max(d.most, r.DeliveryCount())
	}
	if len(rs) > 0 && time.Since(d.began) < d.outage {
		d.refused++
		return d.refuse(rs)
	}
	for _, r := range rs {
		d.written[string(r.Value)]++
	}
	return nil
}

// The system that a task writes to is down for longer than a lock lasts.
func TestOutageUsesUpNoDelivery(t *testing.T) {
	whole := func([]*shareconsumer.Record) error { return sharesink.Retriable(errDown) }
	single := func(rs []*shareconsumer.Record) error {
		errs := make(sharesink.RecordErrors)
		for _, r := range rs {
			errs[r] = sharesink.Retriable(errDown)
		}
		return errs
	}
	for name, tt := range map[string]struct {
		refuse func([]*shareconsumer.Record) error
		flush  bool
	}{
		"put": {whole, false}, "put, each record": {single, false}, "flush": {whole, true}, "flush, each record": {single, true},
	} {
		t.Run(name, func(t *testing.T) {
			backends := onlyEmbedded
			if name == "put" { // a real Kafka renews the locks of all four alike
				backends = append(backends, kafka44)
			}
			bothModesOn(t, backends, func(k *kit, cfg sharesink.Config) {
				k.config("share.record.lock.duration.ms", "3000") // a renewal may be late by a third of it
				k.config("share.delivery.count.limit", "2")
				k.produce(20)
				h, l := new(hooks), new(testkit.Log)
				d := &database{outage: 7 * time.Second, refuse: tt.refuse}
				var tk sharesink.Task = &task{put: d.write}
				if tt.flush {
					tk = &bufferingTask{task: new(task), flush: d.write}
				}
				w := k.run(k.client(netclient.WithHooks(h), kgo.WithLogger(l)), cfg, only(tk))
				k.eventually(func() bool { a, _, _ := h.sum(); return a == 20 }, "all are done in the end")
				require.NoError(k, w.stop())
				require.Equal(k, once("", 0, 20), d.written)
				require.EqualValues(k, 1, d.most, "deliveries")
				require.Greater(k, d.refused, 5)
				require.Equal(k, 1, l.Count("still waiting for a share sink's retries to succeed"), "there is a warning, and not one for each try")
				require.Zero(k, l.Count("sink failure"))
				k.nothingLeft()
			})
		})
	}
}

func TestPostponedRecordDelaysNoOthers(t *testing.T) {
	for name, say := range map[string]func(*shareconsumer.Record) error{
		"named": func(r *shareconsumer.Record) error {
			return sharesink.RecordErrors{r: sharesink.Retriable(errors.New("not yet"))}
		},
		"as a batch": func(*shareconsumer.Record) error { return sharesink.Retriable(errors.New("not yet")) },
	} {
		t.Run(name, func(t *testing.T) {
			bothModes(t, func(k *kit, cfg sharesink.Config) {
				h := new(hooks)
				k.produce(1)
				w := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
					for _, r := range rs {
						if string(r.Value) == "0" {
							return say(r)
						}
					}
					return nil
				}}))
				k.eventually(func() bool { return len(h.of("put")) > 3 }, "it is put again and again")
				for i := range 5 {
					k.produce(1)
					k.eventually(func() bool { a, _, _ := h.sum(); return a == i+1 }, "the others are done")
				}
				require.NoError(k, w.stop())
				k.redelivered(1)
			})
		})
	}
}

// During an outage several batches are postponed. One of them has a record that the
// task never takes: joined with it, the others would never be taken either.
func TestPostponedBatchesStayApart(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		h := new(hooks)
		var given sync.Map
		var up atomic.Bool
		w := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
			bad := !up.Load()
			for _, r := range rs {
				given.Store(string(r.Value), true)
				bad = bad || string(r.Value) == "0"
			}
			if bad {
				return sharesink.Retriable(errDown)
			}
			return nil
		}}))
		for i := range 5 {
			k.produce(1)
			k.eventually(func() bool { _, ok := given.Load(fmt.Sprint(i)); return ok }, "it is put")
		}
		puts := len(h.of("put"))
		k.eventually(func() bool { return len(h.of("put")) > puts+20 }, "they wait for as long as each other")
		up.Store(true)
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 4 }, "the others are done")
		require.NoError(k, w.stop())
		k.redelivered(1)
	})
}

func TestClusterFailuresUseUpNoDeliveries(t *testing.T) {
	for name, trouble := range map[string]func(*kit, *faultnet.Net){
		"the leader does not reach the coordinator": func(k *kit, _ *faultnet.Net) {
			k.emb.RefuseRegistrations(kerr.CoordinatorNotAvailable.Code, 6)
		},
		"output is refused": func(_ *kit, nw *faultnet.Net) {
			nw.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Match: isOutput, Node: faultnet.Any, Times: 6, Action: faultnet.Answer, Code: kerr.InvalidTxnState.Code})
		},
	} {
		t.Run(name, func(t *testing.T) {
			runOn(t, embedded, 1, func(k *kit) {
				k.config("share.delivery.count.limit", "2")
				nw, h := k.network(), new(hooks)
				cfg := k.exactlyOnce()
				cfg.MaxBackoff = 10 * time.Millisecond
				w := k.runWarm(cfg, h, only(&task{put: k.mirror}), kgo.Dialer(nw.Dial))
				trouble(k, nw)
				k.produce(10) // it is one Put, and one request to refuse
				k.eventually(func() bool { a, _, _ := h.sum(); return a == 10 }, "all are committed in the end")
				require.NoError(k, w.stop())
				require.Len(k, h.all(), 6)
				require.Equal(k, once("out ", 0, 10), k.read(k.out))
				k.nothingLeft()
			})
		})
	}
}

func TestPutGetsMaxPollRecords(t *testing.T) {
	bothModesOn(t, []backend{embedded}, func(k *kit, cfg sharesink.Config) {
		const records = 1 + 17 + 289 + 700 // the first three Puts are smaller
		k.produce(records)
		cfg.Consumer["max.poll.records"] = "600"
		most := 0
		sink := &task{put: func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
			most = max(most, len(rs))
			return nil
		}}
		r := k.run(k.nc, cfg, only(sink))
		k.eventually(func() bool { return sink.count() == records }, "all are taken")
		require.NoError(k, r.stop())
		require.Equal(k, 600, most)
	})
}

package sharesink_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txntest"
)

func TestMissingDeadLetterTopicIsFoundBeforeTheFirstPut(t *testing.T) {
	bothModes(t, func(k *kit, cfg sharesink.Config) {
		k.produce(1)
		cfg.DeadLetterTopic, cfg.Tasks = "no-"+k.letters, 1
		tk := new(task)
		err := k.run(k.nc, cfg, only(tk)).wait()
		require.ErrorIs(k, err, kerr.UnknownTopicOrPartition)
		require.ErrorContains(k, err, cfg.DeadLetterTopic)
		var se *sharesink.Error
		require.ErrorAs(k, err, &se)
		require.Equal(k, "start", se.Op)
		require.Nil(k, tk.tc, "the task was not started")
		k.nothingDelivered()
	})
}

// Even with RejectAndContinue: otherwise each bad record would be released until its
// deliveries are used up.
func TestDeletedDeadLetterTopicEndsTheWorker(t *testing.T) {
	bothModes(t, func(k *kit, cfg sharesink.Config) {
		cfg.OnFatal, cfg.DeadLetterTopic = sharesink.RejectAndContinue, k.letters
		h := new(hooks)
		w := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: k.mirrorBut(func(v string) bool { return v != "0" })}))
		k.produce(1)
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 1 }, "it works")
		k.delete(k.letters)
		k.produce(3)
		err := w.wait()
		require.ErrorIs(k, err, kerr.UnknownTopicOrPartition)
		var se *sharesink.Error
		require.ErrorAs(k, err, &se)
		require.Equal(k, "dead letter", se.Op)
		require.NotEmpty(k, h.of("dead letter"))
		k.redelivered(3)
	})
}

func TestTooLargeDeadLetterEndsTheWorker(t *testing.T) {
	bothModes(t, func(k *kit, cfg sharesink.Config) {
		cfg.OnFatal, cfg.DeadLetterTopic = sharesink.RejectAndContinue, k.letters
		// It has just room in a batch; its dead letter has headers too.
		require.NoError(k, k.raw.ProduceSync(k.ctx(), &kgo.Record{Value: make([]byte, 999_800)}).FirstErr())
		h := new(hooks)
		err := k.run(k.client(netclient.WithHooks(h)), cfg, only(refuseAll(errors.New("no such table")))).wait()
		require.ErrorContains(k, err, "dead letter")
		require.ErrorIs(k, err, kerr.MessageTooLarge)
		require.ErrorContains(k, err, "no such table", "and why there was to be one")
		_, rejected, _ := h.sum()
		require.Zero(k, rejected)
		k.redelivered(1)
	})
}

func TestDeadLetterHasLongErrorsShortened(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		cfg.OnFatal, cfg.DeadLetterTopic = sharesink.RejectAndContinue, k.letters
		h := new(hooks)
		w := k.run(k.client(netclient.WithHooks(h)), cfg, only(refuseAll(errors.New(strings.Repeat("no such table ", 1<<17)))))
		k.produce(1)
		k.eventually(func() bool { _, r, _ := h.sum(); return r == 1 }, "it is rejected")
		require.NoError(k, w.stop())
		letters := k.records(k.letters)
		require.Len(k, letters, 1)
		for _, hd := range letters[0].Headers {
			require.Less(k, len(hd.Value), 20_000)
			if hd.Key == "__connect.errors.exception.message" {
				require.True(k, strings.HasPrefix(string(hd.Value), "no such table no such table"))
			}
		}
		k.nothingLeft()
	})
}

// A group may have a dead letter topic of its own, to which brokers write what is rejected.
// Such a record would get two dead letters.
func TestRecordsWithDeadLettersAreAccepted(t *testing.T) {
	bothModes(t, func(k *kit, cfg sharesink.Config) {
		cfg.OnFatal, cfg.DeadLetterTopic = sharesink.RejectAndContinue, k.letters
		nw, h := k.network(faultnet.WithDataBodies()), new(hooks)
		nw.RegisterRequest(func() kmsg.Request { return wire.NewTxnShareAcknowledgeRequest() })
		w := k.run(k.client(kgo.Dialer(nw.Dial), netclient.WithHooks(h)), cfg, only(refuseAll(errors.New("no such table"))))
		k.produce(3)
		k.eventually(func() bool { _, r, l := h.sum(); return r == 3 && l == 3 }, "they are refused")
		require.NoError(k, w.stop())
		acks := make(map[int8]bool)
		for _, r := range nw.Log() {
			add := func(types []int8) {
				for _, typ := range types {
					acks[typ] = true
				}
			}
			if r.Key != int16(kmsg.ShareFetch) && r.Key != int16(kmsg.ShareAcknowledge) && r.Key != keyTxnShareAcknowledge {
				continue
			}
			req, err := r.Decode()
			require.NoError(k, err)
			var topics []kmsg.ShareAcknowledgeRequestTopic
			switch req := req.(type) {
			case *kmsg.ShareFetchRequest:
				for _, t := range req.Topics {
					for _, p := range t.Partitions {
						for _, b := range p.AcknowledgementBatches {
							add(b.AcknowledgeTypes)
						}
					}
				}
			case *kmsg.ShareAcknowledgeRequest:
				topics = req.Topics
			case *wire.TxnShareAcknowledgeRequest:
				topics = req.Topics
			}
			for _, t := range topics {
				for _, p := range t.Partitions {
					for _, b := range p.AcknowledgementBatches {
						add(b.AcknowledgeTypes)
					}
				}
			}
		}
		require.True(k, acks[int8(kgo.AckAccept)], "%v", acks)
		require.False(k, acks[int8(kgo.AckReject)], "%v", acks)
	})
}

func TestDeadLetterOutageUsesUpNoDeliveries(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		k.config("share.delivery.count.limit", "2")
		cfg.DeadLetterTopic, cfg.OnFatal = k.letters, sharesink.RejectAndContinue
		nw, h := k.network(), new(hooks)
		most := int32(0)
		w := k.runWarm(cfg, h, only(&task{put: func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
			most = max(most, rs[0].DeliveryCount())
			return errors.New("no such table")
		}}), kgo.Dialer(nw.Dial))
		refuse := nw.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Match: isOutput, Node: faultnet.Any, Times: 6, Action: faultnet.Answer, Code: kerr.InvalidRequiredAcks.Code})
		k.produce(3)
		k.eventually(func() bool { _, r, _ := h.sum(); return r == 3 }, "all are refused in the end")
		require.NoError(k, w.stop())
		require.Equal(k, 6, refuse.Hits())
		require.EqualValues(k, 1, most)
		require.Equal(k, once("", 0, 3), k.read(k.letters))
		k.nothingLeft()
	})
}

// While dead letters cannot be written, only their records are put again, and not those that
// the task has taken.
func TestDeadLetterOutageRepeatsNoPut(t *testing.T) {
	t.Parallel()
	for _, buffers := range []bool{false, true} {
		t.Run(fmt.Sprintf("flusher %t", buffers), func(t *testing.T) {
			runOn(t, embedded, 1, func(k *kit) {
				cfg := k.atLeastOnce()
				cfg.DeadLetterTopic = k.letters
				nw, h := k.network(), new(hooks)
				nw.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Match: isOutput, Node: faultnet.Any, Times: 3, Action: faultnet.Answer, Code: kerr.InvalidRequiredAcks.Code})
				puts := make(map[string]int)
				tk := &task{put: func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
					errs := make(sharesink.RecordErrors)
					for _, r := range rs {
						puts[string(r.Value)]++
						if string(r.Value) == "3" {
							errs[r] = errors.New("bad value")
						}
					}
					return errs
				}}
				k.produce(10)
				w := k.run(k.client(kgo.Dialer(nw.Dial), netclient.WithHooks(h)), cfg, func() sharesink.Task {
					if buffers {
						return &bufferingTask{task: tk}
					}
					return tk
				})
				k.eventually(func() bool { a, r, _ := h.sum(); return a+r == 10 }, "all are done in the end")
				require.NoError(k, w.stop())
				require.Equal(k, 4, puts["3"])
				delete(puts, "3")
				taken := once("", 0, 10)
				delete(taken, "3")
				require.Equal(k, taken, puts)
				require.Equal(k, map[string]int{"3": 1}, k.read(k.letters))
				k.nothingLeft()
			})
		})
	}
}

// One broker accepts its dead letters, and another refuses some. Only those are written
// again.
func TestDeadLettersAreWrittenOnce(t *testing.T) {
	runOn(t, embedded, 3, func(k *kit) {
		for p := range int32(3) {
			require.NoError(k, k.emb.MoveLeader(k.letters, p, p))
		}
		nw, h := k.network(), new(hooks)
		cfg := k.atLeastOnce()
		cfg.DeadLetterTopic, cfg.OnFatal = k.letters, sharesink.RejectAndContinue
		w := k.runWarm(cfg, h, only(refuseAll(errors.New("no such table"))), kgo.Dialer(nw.Dial))
		refuse := nw.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Match: isOutput, Node: 1, Times: 3, Action: faultnet.Answer, Code: kerr.InvalidRequiredAcks.Code})
		k.produce(30)
		k.eventually(func() bool { _, r, _ := h.sum(); return r == 30 }, "all are refused in the end")
		require.NoError(k, w.stop())
		require.Equal(k, 3, refuse.Hits())
		require.Equal(k, once("", 0, 30), k.read(k.letters))
		k.nothingLeft()
	}, txntest.NumBrokers(3))
}

func TestAbortedTransactionHasNoDeadLetters(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		nw, h := k.network(), new(hooks)
		refused := nw.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.InvalidTxnState.Code})
		cfg := k.exactlyOnce()
		cfg.DeadLetterTopic = k.letters
		k.produce(20)
		w := k.run(k.client(kgo.Dialer(nw.Dial), netclient.WithHooks(h)), cfg, only(&task{put: k.mirrorBut(func(v string) bool { return strings.HasSuffix(v, "3") })}))
		k.eventually(func() bool { a, r, _ := h.sum(); return a+r == 20 }, "all is committed")
		require.NoError(k, w.stop())
		require.Equal(k, 1, refused.Hits(), "one transaction was aborted")
		out := once("out ", 0, 20)
		delete(out, "out 3")
		delete(out, "out 13")
		require.Equal(k, out, k.read(k.out))
		require.Equal(k, map[string]int{"3": 1, "13": 1}, k.read(k.letters))
		a, r, l := h.sum()
		require.Equal(k, []int{18, 2, 2}, []int{a, r, l})
		k.nothingLeft()
	})
}

package txnloop

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/loop"
	"github.com/ktxn/ktxn/internal/optname"
	"github.com/ktxn/ktxn/internal/transport"
)

// ConsumerGroup reads topics as a member of a consumer group. A new group begins at their
// first records. If a process is killed, others go on with its partitions after
// kgo.SessionTimeout.
//
// Each member has a kgo client with the netclient's settings, but not its hooks, and with
// opts: balancers, timeouts, OnPartitions callbacks, kgo.ConsumeRegex and so on. Unlike
// kgo's, the defaults are read_committed, a FetchMaxWait of 500 ms, a HeartbeatInterval of
// 1 s, and a MetadataMaxAge of at most 15 s, within which new partitions and topics are
// found. With [Members], each but the first adds its number to a kgo.InstanceID.
func ConsumerGroup(group string, topics []string, opts ...kgo.Opt) Source {
	topics, opts = slices.Clone(topics), slices.Clone(opts)
	return source{group, func(l *Loop) (prepareFunc, error) {
		if err := errors.Join(l.cfg.checkTopics(topics), refuse(opts)); err != nil {
			return nil, err
		}
		g := &consumerGroup{l: l, topics: topics}
		return g.prepare, g.configure(opts)
	}}
}

type consumerGroup struct {
	l          *Loop
	topics     []string
	regex      bool // the topics are regular expressions
	instanceID string
	cfg        loop.GroupConfig
}

const metadataMaxAge = 15 * time.Second

func (g *consumerGroup) configure(opts []kgo.Opt) error {
	if err := g.readOptions(opts); err != nil {
		return err
	}
	l := g.l
	defaults := append(transport.Settings(l.nc.KgoClient()),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.FetchMaxWait(500*time.Millisecond), // a partition that is new or resumed waits for the fetch in flight
		kgo.HeartbeatInterval(time.Second),     // a member hears of a rebalance by its heartbeat
	)
	own := []kgo.Opt{kgo.ConsumerGroup(l.group), kgo.ConsumeTopics(g.topics...), kgo.RebalanceTimeout(l.cfg.rebalanceTimeout())}
	if g.regex && l.cfg.deadLetters != "" {
		own = append(own, kgo.ConsumeExcludeTopics("^"+regexp.QuoteMeta(l.cfg.deadLetters)+"$"))
	}
	g.cfg.IDPrefix, g.cfg.Opts = l.cfg.idPrefix+l.group, slices.Concat(defaults, opts, own)
	sooner := slices.Concat(defaults, []kgo.Opt{kgo.MetadataMaxAge(metadataMaxAge)}, opts, own)
	if age, _ := l.tc.OptValue(kgo.MetadataMaxAge).(time.Duration); age > metadataMaxAge && kgo.ValidateOpts(sooner...) == nil { // MetadataMinAge may be longer
		g.cfg.Opts = sooner
	}
	return kgo.ValidateOpts(g.cfg.Opts...)
}

// readOptions reads what the loop must know of the user's options. Their values can only be read
// from a client; without topics, it connects to no broker.
func (g *consumerGroup) readOptions(opts []kgo.Opt) error {
	read := []kgo.Opt{kgo.ConsumerGroup(g.l.group), kgo.DisableAutoCommit(), kgo.DisableClientMetrics()}
	for _, o := range opts {
		switch o.(type) {
		case kgo.ProducerOpt:
			return fmt.Errorf("%s is given to ConsumerGroup; it belongs into ProducerOpts", optname.Of(o))
		case kgo.GroupOpt:
			read = append(read, o)
		default:
			if name := optname.Of(o); name == "kgo.WithContext" || name == "kgo.ConsumeRegex" {
				read = append(read, o)
			}
		}
	}
	cl, err := kgo.NewClient(read...)
	if err != nil {
		return err
	}
	defer cl.Close()
	type callback = func(context.Context, *kgo.Client, map[string][]int32)
	g.cfg.Values = cl.Context() //nolint:fatcontext // it is set once
	g.cfg.OnAssigned, _ = cl.OptValue(kgo.OnPartitionsAssigned).(callback)
	g.cfg.OnRevoked, _ = cl.OptValue(kgo.OnPartitionsRevoked).(callback)
	g.cfg.OnLost, _ = cl.OptValue(kgo.OnPartitionsLost).(callback)
	g.cfg.OnBlocked, _ = cl.OptValue(kgo.OnPartitionsCallbackBlocked).(func(context.Context, *kgo.Client))
	g.regex, _ = cl.OptValue(kgo.ConsumeRegex).(bool)
	g.instanceID, _ = cl.OptValue(kgo.InstanceID).(string)
	return nil
}

// prepare refuses a cluster that would commit the offsets of a member that has lost its partitions.
func (g *consumerGroup) prepare(ctx context.Context) (memberFunc, error) {
	const withGeneration = 3 // the first such version of TxnOffsetCommit
	res := g.l.tc.Lookup().Do(ctx, transport.Call{New: func() kmsg.Request { return kmsg.NewPtrApiVersionsRequest() }, MaxVersion: 2})
	if res.Err != nil {
		return nil, res.Err
	}
	for _, k := range res.Resp.(*kmsg.ApiVersionsResponse).ApiKeys {
		if k.ApiKey == int16(kmsg.TxnOffsetCommit) && k.MaxVersion < withGeneration {
			return nil, fmt.Errorf("a consumer group is exactly once from Kafka 2.5 on (KIP-447): %w", kerr.UnsupportedVersion)
		}
	}
	return g.run, nil
}

func (g *consumerGroup) run(ctx context.Context, number int) error {
	w := newWorker(ctx, g.l, number, func(r *kgo.Record) *kgo.Record { return r })
	m := w.m
	defer m.EndContexts()
	err := m.FindDeadLetterTopic()
	if err == nil && !g.regex {
		err = m.ReportMissing(g.topics)
	}
	if err != nil {
		return m.StartFailed(err)
	}
	cfg := g.cfg
	if g.instanceID != "" && number > 0 {
		cfg.Opts = append(slices.Clip(cfg.Opts), kgo.InstanceID(fmt.Sprintf("%s-%d", g.instanceID, number)))
	}
	group, err := loop.NewGroup(m, cfg)
	if err != nil {
		return m.StartFailed(err)
	}
	defer group.Close()
	w.retries.ordered = true
	w.pollMore = func() ([]*kgo.Record, error) { return m.Poll(loop.Ended, g.l.cfg.maxRecords) }
	return w.run(group, group.IDs)
}

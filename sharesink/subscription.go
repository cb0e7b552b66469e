package sharesink

import (
	"context"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/link"
	"github.com/ktxn/ktxn/internal/transport"
)

// topicsInterval is how often TopicsRegex is matched with the topics of the cluster.
const topicsInterval = 30 * time.Second

// subscribeByRegex keeps the consumer subscribed to the topics that TopicsRegex matches,
// until stop is called: a share group knows topics only by name.
func (r *runner) subscribeByRegex() (stop func()) {
	if r.cfg.TopicsRegex == "" {
		return func() {}
	}
	matches := regexp.MustCompile("^(?:" + r.cfg.TopicsRegex + ")$") // New has compiled it
	ctx, cancel := context.WithCancel(r.ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		var subscribed []string
		var retries retryLog
		for ctx.Err() == nil {
			all, err := r.lookUpTopics(ctx)
			if err != nil {
				if ctx.Err() == nil {
					r.reportAndPause(ctx, &retries, Failure{Op: "list topics", Err: err, Backoff: backoff(4, r.cfg.MaxBackoff)})
				}
				continue
			}
			retries.succeeded()
			maps.DeleteFunc(all, func(topic string, err error) bool {
				return err != nil || strings.HasPrefix(topic, "__") || topic == r.cfg.DeadLetterTopic || topic == r.claimLog || !matches.MatchString(topic)
			})
			topics := slices.Sorted(maps.Keys(all))
			if !slices.Equal(topics, subscribed) {
				subscribed = topics
				r.consumer.Subscribe(topics...)
			}
			pause(ctx, topicsInterval)
		}
	})
	return func() {
		cancel()
		watching.Wait()
	}
}

// lookUpTopics asks a broker for topics, all if none is named. It returns the error of
// each by name, nil for those that can be read.
func (r *runner) lookUpTopics(ctx context.Context, names ...string) (map[string]error, error) {
	res := link.Transport(r.w.nc).Lookup().Do(ctx, transport.Call{
		Target: transport.AnyNode(),
		New: func() kmsg.Request {
			req := kmsg.NewPtrMetadataRequest()
			for _, name := range names {
				t := kmsg.NewMetadataRequestTopic()
				t.Topic = kmsg.StringPtr(name)
				req.Topics = append(req.Topics, t)
			}
			return req
		},
		Code: func(resp kmsg.Response) (int16, string) { return resp.(*kmsg.MetadataResponse).ErrorCode, "" },
	})
	if res.Err != nil {
		return nil, res.Err
	}
	found := make(map[string]error)
	for _, t := range res.Resp.(*kmsg.MetadataResponse).Topics {
		if t.Topic != nil {
			found[*t.Topic] = kerr.ErrorForCode(t.ErrorCode)
		}
	}
	return found, nil
}

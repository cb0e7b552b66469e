package shareconsumer_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
)

// failPartition0 fails partition 0 in each fetch that names the topic, as the first one after a backoff does.
func (k *kit) failPartition0(code *kerr.Error) *faultnet.Injection {
	return k.onFetch(func(req *kmsg.ShareFetchRequest, resp *kmsg.ShareFetchResponse) {
		for _, t := range req.Topics {
			failed := kmsg.NewShareFetchResponseTopicPartition()
			failed.ErrorCode = code.Code
			resp.Topics = []kmsg.ShareFetchResponseTopic{{TopicID: t.TopicID, Partitions: []kmsg.ShareFetchResponseTopicPartition{failed}}}
		}
	})
}

func TestQuietPartitionIsToldFromAnElection(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		reset    string
		code     *kerr.Error
		isDenied bool

		isReported, namesSetting bool
		lookups                  int
	}{
		"quiet":         {reset: "by_duration:PT1H", code: kerr.OffsetNotAvailable, lookups: 1},
		"election":      {reset: "earliest", code: kerr.OffsetNotAvailable, isReported: true, lookups: 1},
		"another error": {reset: "by_duration:PT1H", code: kerr.RequestTimedOut, isReported: true},
		"no ACL":        {reset: "by_duration:PT1H", code: kerr.OffsetNotAvailable, isDenied: true, isReported: true, namesSetting: true, lookups: 1},
	} {
		t.Run(name, func(t *testing.T) {
			embedded(t, func(k *kit) {
				k.config("share.auto.offset.reset", c.reset)
				log := k.withLog()
				failing := k.failPartition0(c.code)
				if c.isDenied {
					k.inject(kmsg.DescribeConfigs, faultnet.Answer, faultnet.Forever, kerr.GroupAuthorizationFailed.Code)
				}
				before := k.Requests(kmsg.DescribeConfigs)
				_, err := k.consumer(shareconsumer.AssumeGroupIsSetUp()).Poll(k.Within(40*time.Second), 1)
				require.Greater(k, failing.Hits(), 5)
				require.ErrorIs(k, err, context.DeadlineExceeded)
				require.Equal(k, c.isReported, errors.Is(err, c.code), err)
				require.Equal(k, c.isReported, log.Count(c.code.Message) > 0)
				require.Equal(k, c.namesSetting, log.Count("share.auto.offset.reset") > 0)
				require.Equal(k, c.lookups, k.Requests(kmsg.DescribeConfigs)-before)
			})
		})
	}
}

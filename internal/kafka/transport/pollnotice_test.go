package transport_test

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/txntest"
)

// kgo exports neither error, so this test fails if it rewords one.
func TestOversizedMessagesAreNoPollNotices(t *testing.T) {
	const limit = 2048
	req := kmsg.NewPtrMetadataRequest() // the response repeats its topics, so both are over the limit
	for i := range 20 {
		req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: new(strings.Repeat("t", 200+i))})
	}
	for name, limits := range map[string][]kgo.Opt{
		"BrokerMaxReadBytes":  {kgo.BrokerMaxReadBytes(limit), kgo.FetchMaxBytes(limit)},
		"BrokerMaxWriteBytes": {kgo.BrokerMaxWriteBytes(limit), kgo.ProducerBatchMaxBytes(limit)},
	} {
		synctest.Test(t, func(t *testing.T) {
			cl, err := kgo.NewClient(append(txntest.NewCluster(t, txntest.InMemory()).Opts(), limits...)...)
			require.NoError(t, err)
			defer cl.Close()
			_, err = req.RequestWith(t.Context(), cl)
			require.ErrorContains(t, err, name)
			require.False(t, transport.IsPollNotice("", err), err)
		})
	}
}

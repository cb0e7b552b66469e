package state_test

import (
	"fmt"
	"hash/crc32"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// withCountedOrders has the guide's loop count an order of 100 cents for each of 100 customers, in four partitions.
func withCountedOrders(t *testing.T, test func(*testing.T, *bubble.Env)) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		growOrders(e, 4)
		orderForEachCustomer(e, 100)
		require.NoError(t, runTotals(e.Within(10*time.Second), e.Client))
		test(t, e)
	}, txntest.SeedTopics(1, "bad-orders-v2"), txntest.SeedTopics(6, "orders-by-key"))
}

func growOrders(e *bubble.Env, partitions int) {
	grown, err := kadm.NewClient(e.Client.KgoClient()).UpdatePartitions(e.T.Context(), partitions, "orders")
	require.NoError(e.T, err)
	require.NoError(e.T, grown.Error())
}

func orderForEachCustomer(e *bubble.Env, cents int) {
	var orders []*kgo.Record
	for customer := range 100 {
		key := fmt.Append(nil, "customer-", customer)
		orders = append(orders, &kgo.Record{Topic: "orders", Key: key, Value: fmt.Appendf(nil, `{"cents": %d}`, cents)})
	}
	e.Produce(orders...)
}

// crc32Partitioner places keys as librdkafka does by default.
func crc32Partitioner() kgo.Partitioner {
	return kgo.StickyKeyPartitioner(kgo.SaramaHasher(crc32.ChecksumIEEE))
}

// orderWith writes an order of a cent for each of 100 customers.
func orderWith(e *bubble.Env, partitioner kgo.Partitioner, topic string) {
	cl := e.Kgo(kgo.RecordPartitioner(partitioner), kgo.DefaultProduceTopic(topic))
	defer cl.Close()
	var orders []*kgo.Record
	for customer := range 100 {
		orders = append(orders, kgo.KeyStringRecord(fmt.Sprint("customer-", customer), `{"cents": 1}`))
	}
	require.NoError(e.T, cl.ProduceSync(e.T.Context(), orders...).FirstErr())
}

func countOrders(e *bubble.Env, group, input string, totals *state.Table[Total]) {
	require.NoError(e.T, totals.CreateChangelog(e.T.Context(), e.Client, input))
	loop, err := txnloop.New(e.Client, txnloop.ConsumerGroup(group, []string{input}), addOrder(totals), totals.Opt())
	require.NoError(e.T, err)
	require.NoError(e.T, loop.Run(e.Within(10*time.Second)))
}

func copyByKey(e *bubble.Env, from, to string) {
	copier, err := copyChangelog(e.Client, from, to)
	require.NoError(e.T, err)
	require.NoError(e.T, copier.Run(e.Within(10*time.Second)))
}

// checkInputOf calls checkInput for producers with kgo's default partitioner.
func checkInputOf(e *bubble.Env, topic string) error {
	return checkInput(e.Within(time.Minute), topic, kgo.StickyKeyPartitioner(nil), e.Cluster.Opts()...)
}

func differences(e *bubble.Env, oldChangelog, newChangelog string) []string {
	differences, err := compareTables(e.Within(time.Minute), e.Client, oldChangelog, newChangelog)
	require.NoError(e.T, err)
	return differences
}

// requireTotal checks the last committed value of a changelog that has one key.
func requireTotal(e *bubble.Env, changelog string, cents int64) {
	e.T.Helper()
	records, err := e.Cluster.ReadCommitted(e.T.Context(), changelog)
	require.NoError(e.T, err)
	require.NotEmpty(e.T, records)
	total, err := state.JSON[Total]().Decode(records[len(records)-1].Value)
	require.NoError(e.T, err)
	require.Equal(e.T, cents, total.Cents)
}

func requireEachTotal(e *bubble.Env, changelog string, cents int64) {
	e.T.Helper()
	totals, err := loadTotals(e.Within(time.Minute), e.Client, changelog)
	require.NoError(e.T, err)
	require.Len(e.T, totals, 100)
	for key, total := range totals {
		require.Equal(e.T, cents, total.Cents, key)
	}
}

// totalsOtherThan counts the customers whose total differs from cents.
func totalsOtherThan(e *bubble.Env, cents int64, changelog string) (wrong int) {
	totals, err := loadTotals(e.Within(time.Minute), e.Client, changelog)
	require.NoError(e.T, err)
	require.Len(e.T, totals, 100)
	for _, total := range totals {
		if total.Cents != cents {
			wrong++
		}
	}
	return wrong
}

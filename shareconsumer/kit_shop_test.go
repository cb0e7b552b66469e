package shareconsumer_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txntest"
)

// shop is a new embedded cluster with the topic orders. Nothing has set up its group, or created its claim log.
type shop struct {
	*bubble.Env

	admin   *kadm.Client
	said    *testkit.Log // by the members
	ordered int          // how many orders were written
}

const (
	shopGroup = "shop"
	shopLog   = "shop-claims"
)

func inShop(t *testing.T, test func(*testing.T, *shop), opts ...txntest.Opt) {
	t.Helper()
	t.Parallel()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		test(t, &shop{Env: e, admin: kadm.NewClient(e.Kgo()), said: new(testkit.Log)})
	}, opts...)
}

// order writes the next n numbers, outside a transaction, and returns them.
func (s *shop) order(n int) (values []string) {
	records := make([]*kgo.Record, n)
	for i := range records {
		values = append(values, strconv.Itoa(s.ordered))
		records[i] = bubble.Order(values[i])
		s.ordered++
	}
	require.NoError(s.T, s.Kgo().ProduceSync(s.T.Context(), records...).FirstErr())
	return values
}

// process returns the client of another process. Closing it is a kill.
func (s *shop) process() *netclient.Client {
	nc, err := s.Cluster.NewClient(kgo.WithLogger(s.said))
	require.NoError(s.T, err)
	s.T.Cleanup(nc.Close)
	return nc
}

// plain returns a member without a claim log.
func (s *shop) plain(nc *netclient.Client, opts ...shareconsumer.Opt) *shareconsumer.Consumer {
	c, err := shareconsumer.New(nc, shopGroup, append(opts, shareconsumer.Topics("orders"))...)
	require.NoError(s.T, err)
	s.T.Cleanup(func() { _ = c.Close(context.Background()) })
	return c
}

// member returns a member with the claim log, in a process of its own.
func (s *shop) member(opts ...shareconsumer.Opt) *shareconsumer.Consumer {
	return s.plain(s.process(), append(opts, shareconsumer.ClaimLog(shopLog))...)
}

// pollFor passes each record that c returns within d to handle, and returns their values.
func (s *shop) pollFor(d time.Duration, c *shareconsumer.Consumer, handle func(*shareconsumer.Record)) (values []string) {
	for r, err := range c.Records(s.Within(d)) {
		require.NoError(s.T, err)
		values = append(values, string(r.Value))
		handle(r)
	}
	return values
}

func accept(r *shareconsumer.Record) { r.Ack(kgo.AckAccept) }

// acceptAll runs c for a minute, and closes it. It returns the values that it has accepted.
func (s *shop) acceptAll(c *shareconsumer.Consumer) []string {
	values := s.pollFor(time.Minute, c, accept)
	require.NoError(s.T, c.Close(s.T.Context()))
	return values
}

// next returns the next record of c.
func (s *shop) next(c *shareconsumer.Consumer) *shareconsumer.Record {
	batch, err := c.Poll(s.Within(time.Minute), 1)
	require.NoError(s.T, err)
	require.Len(s.T, batch.Records, 1)
	return batch.Records[0]
}

// drop writes n orders, and has a member release them until Kafka drops them.
func (s *shop) drop(n int) []string {
	values := s.order(n)
	c := s.member()
	for range 5 * n {
		s.next(c).Ack(kgo.AckRelease)
	}
	require.NoError(s.T, c.Close(s.T.Context()))
	require.Equal(s.T, int64(s.ordered), s.startOffset(), "Kafka has dropped them")
	return values
}

func (s *shop) startOffset() int64 {
	offsets, err := s.admin.DescribeShareGroupOffsets(s.T.Context(), shopGroup)
	require.NoError(s.T, err)
	return offsets[shopGroup].Offsets["orders"][0].StartOffset
}

// moveTo resets the group, as an operator does.
func (s *shop) moveTo(offset int64) {
	moved, err := s.admin.AlterShareGroupOffsets(s.T.Context(), shopGroup, kadm.Offsets{"orders": {0: {At: offset}}})
	require.NoError(s.T, err)
	require.NoError(s.T, moved["orders"][0])
}

func (s *shop) deleteBelow(offset int64) {
	deleted, err := s.admin.DeleteRecords(s.T.Context(), kadm.Offsets{"orders": {0: {Topic: "orders", At: offset}}})
	require.NoError(s.T, err)
	require.NoError(s.T, deleted.Error())
}

// firstError returns the error of a new member's first Poll, which must return no record.
func (s *shop) firstError(c *shareconsumer.Consumer) error {
	batch, err := c.Poll(s.Within(time.Minute), 1)
	require.Empty(s.T, batch.Records)
	return err
}

package txnsession_test

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// In these tests, a netclient takes its ID back from another process that has an open transaction. The coordinator
// lists that transaction's partitions, but not its groups.

// forEachWrite runs test for each way to write, under TV0 and TV2, without READ on __consumer_offsets.
func forEachWrite(t *testing.T, writes map[string]outageWrite, test func(*outage, outageWrite)) {
	t.Helper()
	for name, write := range writes {
		t.Run(name, func(t *testing.T) {
			eachOutage(t, func(o *outage) {
				o.seedOffsetsTopic()
				test(o, write)
			}, documented)
		})
	}
}

// outageWrite adds something to a producer's open transaction.
type outageWrite func(*outage, *producer.Producer) error

func TestOwnCommitIsNotRepeatedOverTheOpenOffsetsOfALaterOwner(t *testing.T) {
	writes := map[string]outageWrite{
		"only offsets": func(o *outage, p *producer.Producer) error { return o.sendOffset(p, "g", 30) },
		"also a record": func(o *outage, p *producer.Producer) error {
			return errors.Join(o.produce(p, 0, "aborted"), o.sendOffset(p, "g", 30))
		},
	}
	forEachWrite(t, writes, func(o *outage, write outageWrite) {
		nc := o.process()
		p := o.producerOf(nc, "g/id")
		o.begin(p, "first", 10)
		o.commit(p)
		other := o.producer()
		o.begin(other, "second", 20)
		o.commit(other)
		require.NoError(o, other.Begin(o.ctx()))
		require.NoError(o, write(o, other))
		kill(other)

		restore := o.cluster.TakeGroupOffline("g")
		p = o.producerOf(nc, "g/id")
		restore()
		o.disconnect()
		bubble.Pass(time.Minute)
		require.NoError(o, p.Begin(o.ctx()))
		offset, isStable := o.offset()
		require.False(o, isStable, "a marker has made offset %d stable", offset)
	})
}

func TestOwnCommitIsRepeatedInAGroupThatALaterOwnerHasNotWrittenTo(t *testing.T) {
	writes := map[string]outageWrite{
		"only a topic":  func(o *outage, p *producer.Producer) error { return o.produce(p, 1, "aborted") },
		"another group": func(o *outage, p *producer.Producer) error { return o.sendOffset(p, "g/other", 30) },
	}
	forEachWrite(t, writes, func(o *outage, write outageWrite) {
		nc := o.process()
		p := o.producerOf(nc, "g/id")
		o.begin(p, "first", 10)
		restore := o.cluster.TakeGroupOffline("g")
		o.commit(p)
		restore()
		other := o.producer()
		require.NoError(o, other.Begin(o.ctx()))
		require.NoError(o, write(o, other))
		kill(other)

		p = o.producerOf(nc, "g/id")
		o.disconnect()
		bubble.Pass(time.Minute)
		require.NoError(o, p.Begin(o.ctx()))
		o.requireSettled(10, "first")
	})
}

func TestOwnCommitIsRepeatedInAPartitionThatALaterOwnerHasNotWrittenTo(t *testing.T) {
	writes := map[string]outageWrite{
		"another partition": func(o *outage, p *producer.Producer) error { return o.produce(p, 1, "aborted") },
		"only offsets":      func(o *outage, p *producer.Producer) error { return o.sendOffset(p, "g", 30) },
	}
	forEachWrite(t, writes, func(o *outage, write outageWrite) {
		o.longTransaction("out") // so that the last stable offset says nothing
		nc := o.process()
		p := o.producerOf(nc, "g/id")
		o.begin(p, "first", 10)
		restore := o.takeTopicOffline("out")
		o.commit(p)
		restore()
		other := o.producer()
		require.NoError(o, other.Begin(o.ctx()))
		require.NoError(o, write(o, other))
		kill(other)

		p = o.producerOf(nc, "g/id")
		o.disconnect()
		bubble.Pass(time.Minute)
		o.begin(p, "second", 20)
		o.abort(p)
		o.cluster.Advance(time.Hour)
		require.Equal(o, []string{"first"}, o.visible())
	})
}

func TestOwnCommitIsRepeatedIfTheGroupLacksOnlySomeOfItsOffsets(t *testing.T) {
	eachOutage(t, func(o *outage) {
		o.seedOffsetsTopic()
		admin := kadm.NewClient(o.admin)
		_, err := admin.CreatePartitions(o.ctx(), 1, "in")
		require.NoError(o, err)
		nc := o.process()
		p := o.producerOf(nc, "g/id")
		second := map[string]map[int32]kgo.EpochOffset{"in": {1: {Epoch: -1, Offset: 3}}}
		o.begin(p, "first", 10)
		require.NoError(o, p.SendOffsets(o.ctx(), second, txnsession.Unfenced("g")))
		restore := o.cluster.TakeGroupOffline("g")
		o.commit(p)
		restore()
		overtaker := o.producerOf(o.process(), "g/overtaker")
		require.NoError(o, overtaker.Begin(o.ctx()))
		require.NoError(o, o.sendOffset(overtaker, "g", 15))
		o.commit(overtaker)
		other := o.producer()
		require.NoError(o, other.Begin(o.ctx()))
		require.NoError(o, o.produce(other, 1, "aborted"))
		kill(other)

		p = o.producerOf(nc, "g/id")
		o.disconnect()
		bubble.Pass(time.Minute)
		require.NoError(o, p.Begin(o.ctx()))
		o.requireSettled(15, "first")
		committed, err := admin.FetchOffsets(o.ctx(), "g")
		require.NoError(o, err)
		require.EqualValues(o, 3, committed["in"][1].At)
	}, documented)
}

package txnsession_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/producer"
)

// In these tests, a netclient takes its ID back from another process that has an open transaction. The coordinator
// lists that transaction's partitions, but not its groups.

// forEachWrite runs test for each way to write, under TV0 and TV2, without READ on __consumer_offsets.
func forEachWrite(t *testing.T, writes map[string]outageWrite, test func(*outage, outageWrite)) {
	t.Helper()
	for name, write := range writes {
		for _, setup := range []outageSetup{{user: documented, txnVersion: 0}, {user: documented, txnVersion: 2}} {
			t.Run(fmt.Sprintf("%s/TV%d", name, setup.txnVersion), func(t *testing.T) {
				inOutage(t, setup, func(o *outage) {
					o.seedOffsetsTopic()
					test(o, write)
				})
			})
		}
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
		o.pass(time.Minute)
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
		o.pass(time.Minute)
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
		o.pass(time.Minute)
		o.begin(p, "second", 20)
		o.abort(p)
		o.cluster.Advance(time.Hour)
		require.Equal(o, []string{"first"}, o.visible())
	})
}

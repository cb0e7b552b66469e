package txnsession_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/producer"
)

// In these tests, a netclient takes its ID back from another process that has an open transaction. The coordinator
// lists that transaction's partitions, but not its groups.

func TestOwnCommitIsNotRepeatedOverTheOpenOffsetsOfALaterOwner(t *testing.T) {
	inOutage(t, outageSetup{user: documented, txnVersion: 2}, func(o *outage) {
		o.seedOffsetsTopic()
		nc := o.process()
		p := o.producerOf(nc, "g/id")
		o.begin(p, "first", 10)
		o.commit(p)
		other := o.producer()
		o.begin(other, "second", 20)
		o.commit(other)
		o.begin(other, "aborted", 30)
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
	for name, write := range map[string]func(*outage, *producer.Producer) error{
		"only a topic":  func(o *outage, p *producer.Producer) error { return o.produce(p, 1, "aborted") },
		"another group": func(o *outage, p *producer.Producer) error { return o.sendOffset(p, "g/other", 30) },
	} {
		t.Run(name, func(t *testing.T) {
			inOutage(t, outageSetup{user: documented, txnVersion: 2}, func(o *outage) {
				o.seedOffsetsTopic()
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
		})
	}
}

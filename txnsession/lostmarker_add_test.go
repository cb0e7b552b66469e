package txnsession_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// connected returns a producer whose next Begin sends nothing.
func (o *outage) connected() *producer.Producer {
	o.Helper()
	p := o.producer()
	o.begin(p, "earlier", 5)
	o.abort(p)
	return p
}

// Before TV2, a partition that is added to the next transaction shares that one's outcome. The
// restart is noticed by Begin after a pause, and otherwise by AddPartitionsToTxn.
func TestRestartBetweenTransactionsDoesNotHideALostMarker(t *testing.T) {
	t.Parallel()
	for _, pause := range []time.Duration{0, 2 * time.Second} {
		t.Run(pause.String(), func(t *testing.T) {
			eachOutcome(t, func(o *outage, commit bool) {
				p := o.connected()
				o.loseMarkers(p, commit)
				o.disconnect()
				bubble.Pass(pause)
				o.begin(p, "second", 20)
				o.requireOwnOutcomes(p, commit)
			})
		})
	}
}

func TestAbortAfterARestartKeepsALostCommit(t *testing.T) {
	for name, work := range map[string]func(*outage, *producer.Producer) error{
		"offsets": func(o *outage, p *producer.Producer) error {
			return p.SendOffsets(o.ctx(), map[string]map[int32]kgo.EpochOffset{"in": {0: {Offset: 20}}}, txnsession.Unfenced("g"))
		},
		"partitions": func(o *outage, p *producer.Producer) error {
			return p.TransactionSession().AddPartitions(o.ctx(), map[string][]int32{"out": {0, 1}})
		},
		"records": func(o *outage, p *producer.Producer) error {
			return p.ProduceSync(o.ctx(), &kgo.Record{Topic: "out"}, &kgo.Record{Topic: "out", Partition: 1}).FirstErr()
		},
	} {
		for _, user := range []string{superuser, reader, documented} {
			t.Run(name+"/"+user, func(t *testing.T) {
				inOutage(t, outageSetup{user: user, txnVersion: 0}, func(o *outage) {
					p := o.connected()
					o.begin(p, "first", 10)
					require.NoError(o, p.ProduceSync(o.ctx(), &kgo.Record{Topic: "out", Partition: 1, Value: []byte("other")}).FirstErr())
					restore := o.takeOffline()
					restoreOther, err := o.cluster.TakeOffline("out", 1)
					require.NoError(o, err)
					o.commit(p)
					restore()
					restoreOther()
					require.NoError(o, p.Begin(o.ctx()))
					o.disconnect()
					if err := work(o, p); err != nil {
						require.ErrorIs(o, err, txnsession.ErrLostMarker)
					}
					o.abort(p)
					bubble.Pass(time.Minute)
					o.requireSettled(10, "first", "other")
				})
			})
		}
	}
}

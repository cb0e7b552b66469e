package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ktxn/ktxn/bench/internal/result"
	"github.com/ktxn/ktxn/bench/internal/worker"
)

// widePause is the time from the completion of a transaction to the start of the next.
const widePause = 40 * time.Millisecond

// wide times single transactions with a record for each of the brokers. A turn times perTurn of them.
func wide(brokers, perTurn int) row {
	r := newRow(fmt.Sprintf("wide/%d", brokers), "one transaction over "+count(brokers, "broker"),
		worker.Job{Kind: worker.Transact, Records: brokers, Spread: true, Transactions: perTurn}, rawSequence, kgoClients)
	r.metric, r.partitions = result.Time, brokers
	return r
}

// backToBack has the transactions of wide without a pause, so each waits for the previous one's markers.
func backToBack(ids, brokers int) row {
	r := newRow(fmt.Sprintf("wide/ids/%d", ids), fmt.Sprintf("transactions over %d brokers, %s", brokers, count(ids, "ID")),
		worker.Job{Kind: worker.Produce, IDs: ids, Records: brokers, Spread: true, Duration: time.Second}, kgoClients)
	r.partitions = brokers
	return r
}

// timeTransactions runs a turn of a wide row and returns its median transaction. Nodes differ in their
// load and in the partitions that they lead, so all sides of a round get the same coordinator.
func (t *trial) timeTransactions(ctx context.Context, p *process, job worker.Job, side int) (_ worker.Sample, err error) {
	node := int32(1 + t.round%t.setting.cluster.nodes())
	if job.ID, err = t.topic.IDCoordinatedBy(ctx, node, job.Prefix); err != nil {
		return worker.Sample{}, err
	}
	samples := make([]worker.Sample, 1+job.Transactions)
	for i := range samples {
		if samples[i], err = p.do(ctx, job); err != nil {
			return worker.Sample{}, err
		}
		t.records[side] += samples[i].Records
		if err := t.topic.AwaitCommit(ctx, job.ID); err != nil {
			return worker.Sample{}, err
		}
		time.Sleep(widePause) //nolint:forbidigo // part of the workload
	}
	timed := samples[1:] // the first has opened the connections
	slices.SortFunc(timed, func(a, b worker.Sample) int { return cmp.Compare(a.Wall, b.Wall) })
	median := timed[len(timed)/2]
	median.P99 = timed[len(timed)-1].Wall
	return median, nil
}

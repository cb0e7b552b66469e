package claimlog

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// This file can be deleted with internal/txn/markerrepair.

// overdueAfter is how long a claim may stay open before its marker is suspected to be lost, and the
// time between two lookups.
const overdueAfter = 5 * time.Second

// overdue tracks the oldest open claim. Log.mu guards it.
type overdue struct {
	offset    int64     // the claim's offset, or -1 if none is open
	since     time.Time // when the claim became the oldest, or the last lookup ended
	resolving bool      // a lookup is running
}

// resolveOverdue applies the outcome of transactions whose marker Kafka has lost. If their member is
// dead, nobody may ever write it, and their records would wait forever. It changes only this member's
// view, and runs in the background, since an unreachable broker must not delay the validation of other
// claims. The caller has just read to the end of the log.
func (l *Log) resolveOverdue() {
	l.mu.Lock()
	defer l.mu.Unlock()
	oldest := int64(-1)
	for _, claims := range l.view.open {
		if oldest < 0 || claims[0].offset < oldest {
			oldest = claims[0].offset
		}
	}
	o := &l.overdue
	if oldest < 0 || oldest != o.offset || o.since.IsZero() {
		o.offset = oldest
		o.since = time.Now()
	}
	if o.resolving || time.Since(o.since) < overdueAfter || l.closing.Err() != nil {
		return
	}
	o.resolving = true
	producers := slices.Collect(maps.Keys(l.view.open))
	l.background.Go(func() {
		ctx, cancel := context.WithTimeout(l.closing, overdueAfter)
		defer cancel()
		if l.tc.Repairs(ctx, "") {
			ids, _ := l.tc.TransactionalIDs(ctx, producers...) // after an error the claims stay open
			for _, id := range ids {
				l.resolveLost(ctx, id)
			}
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		o.since = time.Now()
		o.resolving = false
	})
}

// resolveLost applies the outcome of an ID's last transaction if that is complete but still open in the log.
func (l *Log) resolveLost(ctx context.Context, id string) {
	res := l.tc.Lookup().Do(ctx, transport.Call{
		Target: transport.TxnCoordinator(id),
		New:    func() kmsg.Request { return request.DescribeTransactions(id) },
	})
	resp, _ := res.Resp.(*kmsg.DescribeTransactionsResponse)
	if res.Err != nil || len(resp.TransactionStates) != 1 {
		return
	}
	st := coordinator.Description(resp.TransactionStates[0])
	if !st.HasEnded() {
		return
	}
	leader, err := l.leader(ctx)
	if err != nil || leader < 0 {
		return
	}
	open, res := l.tc.OpenProducers(ctx, leader, l.topic, 0)
	i := slices.IndexFunc(open[0], func(p transport.Producer) bool { return p.ProducerID == st.ProducerID })
	if res.Err != nil || i < 0 {
		return
	}
	p := open[0][i]
	committed := st.IsCommit()
	l.mu.Lock()
	defer l.mu.Unlock()
	// Ending a transaction bumps the epoch by one, and each epoch begins at sequence number 0. Any other
	// claims are those of an earlier transaction, whose outcome the coordinator no longer knows.
	claims := l.view.open[p.ProducerID]
	isLastTransaction := p.ProducerEpoch+1 == int32(st.ProducerEpoch)
	areItsClaims := len(claims) > 0 && len(claims) == int(p.LastSequence)+1 && claims[0].offset == p.CurrentTxnStartOffset
	if !isLastTransaction || !areItsClaims {
		return
	}
	l.view.Marker(claims[0].offset, p.ProducerID, committed)
	l.tc.Logger().Log(kgo.LogLevelWarn, `Kafka has lost the marker of a claim; this member uses the coordinator's outcome, but the marker is still missing: run "ktxn hanging"`,
		"topic", l.topic, "offset", claims[0].offset, "transactional_id", id, "committed", committed)
}

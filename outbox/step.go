package outbox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
)

// The values of Failure.Op and Error.Op.
const (
	opLease     = "lease"
	opRecover   = "recover"
	opSelect    = "select"
	opFindTopic = "find topic"
	opSend      = "send"
	opDelete    = "delete"
	opSetAside  = "set aside"
	opCount     = "count rows"
)

// stallAfter is how long a step may take before it is reported.
const stallAfter = 10 * time.Second

// step calls do within the relay's timeout, and wraps its error. If do is still running after stallAfter, step reports that.
func (r *Relay) step(ctx context.Context, op string, do func(context.Context) error) error {
	bounded, cancel := context.WithTimeout(ctx, r.cfg.timeout)
	defer cancel()
	reported := make(chan struct{})
	stall := time.AfterFunc(stallAfter, func() {
		defer close(reported)
		err := fmt.Errorf("still waiting for %s after %v", awaitedBy(op), stallAfter)
		r.reportBlocked(Failure{Err: r.fail(op, r.withUnendedTopics(ctx, op, err))})
	})
	err := do(bounded)
	isReporting := !stall.Stop()
	if isReporting {
		<-reported
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(bounded.Err(), context.DeadlineExceeded):
		err = r.withUnendedTopics(ctx, op, fmt.Errorf("%s %w of %v: %w", awaitedBy(op), errTimeout, r.cfg.timeout, err))
	case op == opSelect, op == opDelete, op == opSetAside:
		err = fmt.Errorf("in the database: %w", err)
	}
	return r.fail(op, err)
}

var errTimeout = errors.New("exceeded the Timeout")

// awaitedBy returns what an operation waits for, for use in an error's text.
func awaitedBy(op string) string {
	switch op {
	case opRecover, opFindTopic, opSend:
		return "Kafka"
	}
	return "the database"
}

// withUnendedTopics adds to the error of a slow step which topics lack a marker of the last transaction, if
// any do. The brokers' own error, CONCURRENT_TRANSACTIONS, names no topic or a healthy one.
func (r *Relay) withUnendedTopics(ctx context.Context, op string, err error) error {
	if op != opSend && op != opRecover {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	txn, _ := r.tc.DescribeBatched(ctx, r.name)
	if txn == nil || len(txn.Topics) == 0 || !coordinator.Description(*txn).IsWritingMarkers() {
		return err
	}
	var names []string
	for _, t := range txn.Topics {
		names = append(names, t.Topic)
	}
	slices.Sort(names)
	return fmt.Errorf("%w; Kafka cannot end the relay's last transaction in %q: restore the leaders and in-sync replicas there, or lower min.insync.replicas", err, names)
}

//go:build unix

package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/internal/wait"
)

// restarts is how often each worker of a share group is restarted during one outage. Each restart costs the orders
// that it holds a delivery, and Kafka drops an order after five.
const restarts = 10

// restartInOutage makes the topic bills reject every record, and restarts the workers meanwhile. It returns how far the
// group had come just before the outage ended.
func (r *run) restartInOutage(ctx context.Context, in input) (passed readback.Passed, err error) {
	cl, err := kgo.NewClient(r.cluster.Opts()...)
	if err != nil {
		return passed, err
	}
	defer cl.Close()
	if err := limitBills(ctx, cl, kadm.SetConfig); err != nil {
		return passed, err
	}
	for i := 1; i <= restarts; i++ {
		if err := r.feedUntilAllRetry(ctx, in); err != nil {
			return passed, err
		}
		log.Printf("restart %d during the outage", i)
		for _, p := range r.workers {
			if err := p.restart(ctx, i%5 == 0); err != nil {
				return passed, err
			}
		}
	}
	passed, err = readback.PassedBy(ctx, cl, r.shareGroup, "orders")
	return passed, errors.Join(err, limitBills(ctx, cl, kadm.DeleteConfig))
}

// limitBills sets or deletes a size limit that no bill can meet. A transaction marker does, or no abort would end.
func limitBills(ctx context.Context, cl *kgo.Client, op kadm.IncrementalOp) error {
	limit := []kadm.AlterConfig{{Op: op, Name: "max.message.bytes", Value: new("80")}}
	altered, err := kadm.NewClient(cl).AlterTopicConfigs(ctx, limit, "bills")
	if err != nil {
		return err
	}
	return altered[0].Err
}

// feedUntilAllRetry adds orders until the current process of each worker has failed to bill some.
func (r *run) feedUntilAllRetry(ctx context.Context, in input) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for _, p := range r.workers {
		for !p.hasLogged(" WARN retrying ") {
			err := in.feed(ctx, time.Now().Add(100*time.Millisecond))
			if err != nil || !wait.Sleep(ctx, 400*time.Millisecond) {
				return fmt.Errorf("worker %s has not failed in the outage: %w", p.name, cmp.Or(err, context.Cause(ctx)))
			}
		}
	}
	return nil
}

// hasLogged reports whether the current process has logged text.
func (p *process) hasLogged(text string) bool {
	logged, err := os.ReadFile(p.logPath)
	return err == nil && bytes.Contains(logged[p.running.logStart:], []byte(text))
}

// restart replaces the process, after SIGKILL if it crashes and after SIGTERM otherwise.
func (p *process) restart(ctx context.Context, crashes bool) error {
	if crashes {
		p.kill()
	} else if err := p.interrupt(ctx); err != nil {
		return err
	}
	return p.start()
}

// checkDrops requires that some bills are for orders that Kafka had dropped.
func checkDrops(passed readback.Passed, in input, bills []*kgo.Record) error {
	drops := 0
	for _, bill := range bills {
		order := in.recordOf(orderOf(bill))
		if passed.ShowsDrop(order.Partition, order.Offset, bill) {
			drops++
		}
	}
	if drops == 0 {
		return fmt.Errorf("the group has dropped no order in %d restarts, so the run does not show that they come back", restarts)
	}
	log.Printf("Kafka dropped %d orders in %d restarts, and they came back", drops, restarts)
	return nil
}

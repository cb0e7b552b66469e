package pipeline

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/ktxn/ktxn/e2e/once"
	"github.com/ktxn/ktxn/internal/wait"
)

// watch fails the run if it stalls. Each stage counts, because one can keep the next waiting while it works
// through a backlog, as the members do to the relays on SQLite.
func (r *run) watch(ctx context.Context) {
	last, applied, since := 0, 0, time.Now()
	for wait.Sleep(ctx, time.Second) {
		applied = max(applied, r.applied(ctx))
		if now := r.reader.distinct(r.names.orders()) + applied + r.reader.distinct(r.names.bills()) + int(r.faultSteps.Load()); now != last || r.late.blocksAll.Load() {
			if stall := time.Since(since); stall > 5*time.Second {
				r.cfg.Log("there was no progress for %v", stall.Round(time.Second))
			}
			last, since = now, time.Now()
		} else if time.Since(since) > stallTimeout {
			r.fail(fmt.Errorf("no progress for %v; %s\n%s", stallTimeout, r.progress(), r.describeStall(ctx)))
			return
		}
	}
}

// applied returns how many orders the members have applied, or fewer if the database does not respond.
func (r *run) applied(ctx context.Context) (n int) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	balances, _ := r.db.balances(ctx)
	for _, b := range balances {
		n += int(b.Applied)
	}
	return min(n, r.cfg.Rows+int(r.late.written.Load())) // endless duplicates are no progress
}

func (r *run) progress() string {
	return fmt.Sprintf("%d rows written, %d orders and %d bills read", r.written.Load(), r.reader.distinct(r.names.orders()), r.reader.distinct(r.names.bills()))
}

// describeStall shows whether rows wait in an outbox, behind an open transaction, or for the group. The
// results of failed requests to Kafka are omitted.
func (r *run) describeStall(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	var b strings.Builder
	if err := r.lastWriterErr.Load(); err != nil {
		fmt.Fprintf(&b, "the writers' last error: %v\n", *err)
	}
	topics := []string{r.names.orders(), r.names.bills()}
	for _, relay := range []role{orderRelay, billRelay} {
		backlog, err := r.db.outbox(relay).Backlog(ctx, r.db.DB)
		fmt.Fprintf(&b, "%s: %+v (error: %v)\n", relay.table(), backlog, err)
		topics = append(topics, r.names.relay(relay))
	}
	fmt.Fprintf(&b, "the group's lag: %v\n", r.groupLag(ctx))
	ends, _ := r.admin.ListEndOffsets(ctx, topics...)
	return b.String() + once.DescribeTransactions(ctx, r.admin, ends.Offsets().TopicsSet())
}

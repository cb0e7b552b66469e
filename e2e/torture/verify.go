package torture

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
)

// verify reads the visible records with kgo and Java, and compares them with the ledgers.
func (r *run) verify(ctx context.Context, workers []*worker) error {
	ctx, cancel := context.WithTimeout(ctx, grace+time.Duration(r.report.Produced)*time.Millisecond)
	defer cancel()
	recs, err := readback.Committed(ctx, r.c.Opts(), r.topic)
	if err != nil {
		return err
	}
	r.report.Visible = len(recs)
	ledgers := make([]*ledger, len(workers))
	for i, w := range workers {
		ledgers[i] = &w.ledger
	}
	for _, f := range compare(ledgers, recs) {
		if f.session < 0 {
			r.violatedf("%s", f.text)
			continue
		}
		r.violatedf("session %d transaction %d %s%s", f.session, f.transaction, f.text, r.timeline(ledgers[f.session], f.transaction))
	}
	cl, err := kgo.NewClient(append(r.c.Opts(), kgo.DisableClientMetrics())...)
	if err != nil {
		return err
	}
	defer cl.Close()
	for _, w := range workers {
		got, err := readback.GroupOffset(ctx, cl, w.group, r.topic)
		if err != nil {
			return err
		}
		if may := w.ledger.offsets(); !slices.Contains(may, got) {
			newest := int(max(got, may[0])) - 1
			r.violatedf("group %s has committed %d, which is none of %v%s", w.group, got, may, r.timeline(&w.ledger, newest))
		}
	}
	lines, err := kafkatest.ConsoleConsume(ctx, r.c, r.topic)
	if err != nil {
		return err
	}
	values := make([]string, len(recs))
	for i, rec := range recs {
		values[i] = string(rec.Value)
	}
	slices.Sort(values)
	slices.Sort(lines)
	if !slices.Equal(values, lines) {
		r.violatedf("Java's console consumer reads %d records that are not the %d that kgo reads", len(lines), len(values))
	}
	return nil
}

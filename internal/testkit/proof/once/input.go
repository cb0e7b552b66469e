package once

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// writeInput writes the numbers from 0 on, evenly over the run's duration.
func (r *run) writeInput(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Duration+patience)
	defer cancel()
	written := func(_ *kgo.Record, err error) {
		if err != nil && ctx.Err() == nil {
			r.fail(fmt.Errorf("writing the input: %w", err))
		}
	}
	began := time.Now()
	for n := 0; n < r.cfg.Records; {
		if !pause(ctx, 50*time.Millisecond) {
			return fmt.Errorf("writing the input: %w", context.Cause(ctx))
		}
		share := min(1, float64(time.Since(began))/float64(r.cfg.Duration))
		for due := int(share * float64(r.cfg.Records)); n < due; n++ {
			r.cl.Produce(ctx, &kgo.Record{Topic: inputTopic, Partition: int32(n % partitions), Value: []byte(strconv.Itoa(n))}, written)
		}
	}
	return r.cl.Flush(ctx)
}

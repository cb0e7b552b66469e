package calltest_test

import (
	"fmt"
	"time"

	"github.com/ktxn/ktxn/shareconsumer"
)

func batchOf(ds []*delivery) shareconsumer.Batch {
	var b shareconsumer.Batch
	for _, d := range ds {
		b.Records = append(b.Records, d.Record)
	}
	return b
}

// rewind rewinds a batch, once or twice. It first clears the values, which Poll must return as they were fetched.
func (m *member) rewind(ds []*delivery) {
	m.g.seen.note(callRewind, true)
	for _, d := range ds {
		m.did(fmt.Sprint("rewound ", d), nil)
		d.Value = nil
		if d.rewound.IsZero() {
			d.rewound = time.Now()
		}
	}
	batchOf(ds).Rewind()
	if m.g.sometimes("rewind twice", 2) {
		batchOf(ds).Rewind()
	}
}

// mayRewind rewinds a batch at a moment when the member will not acknowledge it any more. That is never a mistake.
func (m *member) mayRewind(habit string, ds []*delivery) {
	if m.g.sometimes(habit, 3) {
		m.rewind(ds)
	}
}

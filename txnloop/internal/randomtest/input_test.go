package randomtest_test

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// input is a record of the input, and what the handler does with it. Its value is its ID.
type input struct {
	id     int
	record *kgo.Record

	work      time.Duration
	results   int
	style     style
	change    change // if the loop has a table
	enlistAt  int    // the handler enlists after this many results; -1 if never
	overflows bool
	trouble   *trouble
	isBad     bool // the trouble never ends

	// These are guarded by world.mu.
	tries        int
	hasSucceeded bool
}

func (in *input) String() string {
	return fmt.Sprintf("record %d (%s/%d@%d)", in.id, in.record.Topic, in.record.Partition, in.record.Offset)
}

func (in *input) needsLetter() bool { return in.isBad || in.trouble == rejection }

func (s *scenario) plainInput(topic string, partition int32) *input {
	in := &input{record: &kgo.Record{Topic: topic, Partition: partition}, results: 1, enlistAt: -1}
	if s.keys > 0 && !s.oneIn(8) {
		in.record.Key = fmt.Append(nil, s.rand.IntN(s.keys))
	}
	if s.table != nil {
		s.drawChange(in)
	}
	return in
}

func (s *scenario) drawInput() *input {
	in := s.plainInput(pick(s, s.topics...), s.rand.Int32N(s.partitions))
	in.work = pick(s, 0, 0, time.Millisecond, 5*time.Millisecond, s.upTo(300*time.Millisecond))
	in.results = pick(s, 1, 1, 2, 3)
	in.style = pick(s, plainly, plainly, withPromise, fromGoroutine, withOwnContext, byForwarding, reusingMemory)
	if s.enlists && s.oneIn(3) {
		in.enlistAt = s.rand.IntN(in.results + 1)
	}
	if len(s.troubles) > 0 && s.oneIn(8) {
		in.trouble = pick(s, s.troubles...)
		in.isBad = in.trouble.mayLast && s.hasDeadLetters && s.oneIn(2)
	}
	if s.table != nil {
		s.drawTableTrouble(in)
	}
	if s.keepsOrder { // a bad record would wait for as long as its member has no other partition
		in.isBad = false
	}
	if in.needsLetter() {
		// A small buffer holds only two records while one fails. If neither succeeds, that looks like an outage.
		if s.hasSmallBuffer && s.hasLetter {
			in.trouble, in.isBad = nil, false
		}
		s.hasLetter = true
	}
	return in
}

// feed writes n random records.
func (w *world) feed(n int) {
	inputs := make([]*input, n)
	for i := range inputs {
		inputs[i] = w.drawInput()
	}
	inputs[0].overflows, w.overflows = w.overflows, false
	w.write(inputs)
}

// feedEachPartition writes good records, without which a loop cannot tell a bad one from an outage.
func (w *world) feedEachPartition() {
	var inputs []*input
	for _, topic := range w.topics {
		for partition := range w.partitions {
			inputs = append(inputs, w.plainInput(topic, partition))
		}
	}
	w.write(inputs)
}

func (w *world) write(inputs []*input) {
	var records []*kgo.Record
	w.mu.Lock()
	for _, in := range inputs {
		in.id = len(w.inputs)
		in.record.Value = fmt.Append(nil, in.id)
		w.inputs, records = append(w.inputs, in), append(records, in.record)
	}
	w.mu.Unlock()
	ctx, cancel := context.WithTimeout(w.t.Context(), patience)
	defer cancel()
	require.NoError(w.t, w.client.ProduceSync(ctx, records...).FirstErr())
	w.logf("wrote records %d to %d", inputs[0].id, inputs[len(inputs)-1].id)
}

// inputOf returns the input of which r is a copy or a dead letter.
func (w *world) inputOf(r *kgo.Record) (*input, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	id, err := strconv.Atoi(string(r.Value))
	if err != nil || id >= len(w.inputs) {
		return nil, fmt.Errorf("%s/%d@%d has the value %q, which is none of the input's", r.Topic, r.Partition, r.Offset, r.Value)
	}
	return w.inputs[id], nil
}

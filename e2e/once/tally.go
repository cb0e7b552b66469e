package once

import (
	"fmt"
	"strconv"
	"strings"
)

// tally counts how often each input is in the output or among the dead letters.
type tally struct {
	times     []int
	distinct  int
	exhausted map[string]bool  // the values of the dead letters that a delivery limit has caused
	hasBad    bool             // some inputs belong among the dead letters
	latest    map[topicKey]int // the highest input so far
	totals    []int64          // that each output must have; nil without a table
	found     Count            // what add can tell from single records
}

type topicKey struct {
	topic string
	key   int
}

func newTally(cfg Config) *tally {
	t := &tally{times: make([]int, cfg.Records), hasBad: cfg.Loop != "", latest: make(map[topicKey]int), found: Count{Ordered: cfg.Loop.isConsumerGroup()}}
	if cfg.Table {
		t.totals, t.found.HasTotals = newModel(cfg.Records).running, true
	}
	return t
}

// inputOf returns a record's value without the running total.
func inputOf(value string) string {
	input, _, _ := strings.Cut(value, " ")
	return input
}

// number returns the input that has a value, if there is one.
func (t *tally) number(value string) (int, bool) {
	n, err := strconv.Atoi(inputOf(value))
	return n, err == nil && n >= 0 && n < len(t.times)
}

// add counts a record. Those of a partition must come in their order.
func (t *tally) add(topic, value string) {
	c := &t.found
	n, ok := t.number(value)
	if !ok {
		c.Foreign++
		c.examplef("%.200q in %s", value, topic)
		return
	}
	if t.times[n]++; t.times[n] == 1 {
		t.distinct++
	}
	poison, rejected := t.hasBad && isPoison(n, len(t.times)), t.hasBad && isRejected(n, len(t.times))
	switch {
	case topic == deadTopic && !poison && !rejected && t.exhausted[value]:
		c.Exhausted++
	case (poison || rejected) != (topic == deadTopic):
		c.Misplaced++
		c.examplef("input %d in %s", n, topic)
	case poison:
		c.Poison++
	case rejected:
		c.Rejected++
	}
	want := ""
	if c.HasTotals && topic == outputTopic {
		want = strconv.FormatInt(t.totals[n], 10)
	}
	if _, total, _ := strings.Cut(value, " "); total != want {
		c.WrongTotals++
		c.examplef("input %d with the total %.200q instead of %q", n, total, want)
	}
	key := topicKey{topic, n % keys}
	if c.Ordered && n < t.latest[key] {
		c.OutOfOrder++
		c.examplef("input %d after %d", n, t.latest[key])
	}
	t.latest[key] = max(t.latest[key], n)
}

// perPartitionFrom counts the inputs from first on that were found, by their partition in a consumer group.
func (t *tally) perPartitionFrom(first int) (found [groupPartitions]int) {
	for n := first; n < len(t.times); n++ {
		found[n%groupPartitions] += min(t.times[n], 1)
	}
	return found
}

func (t *tally) count(reader string) Count {
	c := t.found
	c.Reader = reader
	for n, times := range t.times {
		switch times {
		case 1:
			c.Once++
			continue
		case 0:
			c.Missing++
		default:
			c.Duplicated++
		}
		c.examplef("input %d %d times", n, times)
	}
	return c
}

func (c *Count) examplef(format string, args ...any) {
	if len(c.Examples) < 5 {
		c.Examples = append(c.Examples, fmt.Sprintf(format, args...))
	}
}

package once

import (
	"fmt"
	"strconv"
)

// tally counts how often each input is in the output or among the dead letters.
type tally struct {
	times    []int
	distinct int
	hasBad   bool             // some inputs belong among the dead letters
	latest   map[topicKey]int // the highest input so far
	found    Count            // what add can tell from single records
}

type topicKey struct {
	topic string
	key   int
}

func newTally(cfg Config) *tally {
	return &tally{times: make([]int, cfg.Records), hasBad: cfg.Loop != "", latest: make(map[topicKey]int), found: Count{Ordered: cfg.Loop.isConsumerGroup()}}
}

// number returns the input that has a value, if there is one.
func (t *tally) number(value string) (int, bool) {
	n, err := strconv.Atoi(value)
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
	case (poison || rejected) != (topic == deadTopic):
		c.Misplaced++
		c.examplef("input %d in %s", n, topic)
	case poison:
		c.Poison++
	case rejected:
		c.Rejected++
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

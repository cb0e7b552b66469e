package torture

import (
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnsession"
)

// publication is one call of Publish, with its result.
type publication struct {
	caller     int     // the goroutine
	number     int     // how many calls the goroutine has made before
	partitions []int32 // one for each record

	due      time.Time     // when the call was to begin
	took     time.Duration // since due, so that a late start counts as latency
	err      error
	reported []position // what Publish has written into the records
}

// position is where a record is in the topic.
type position struct {
	partition int32
	offset    int64
}

// value returns the value of the call's record with this index. It is unique in a run.
func (p *publication) value(index int) string {
	return fmt.Sprintf("%d %d %d", p.caller, p.number, index)
}

func (p *publication) String() string {
	return fmt.Sprintf("call %d of caller %d (at %s for partitions %v, returned %v after %v)",
		p.number, p.caller, p.due.UTC().Format("15:04:05.000"), p.partitions, p.err, p.took.Round(time.Millisecond))
}

// comparePublications compares the calls with the visible records, and returns the violations. The calls of each
// caller must be in that caller's order.
func comparePublications(calls []*publication, records []*kgo.Record) (violations []string) {
	visible := make(map[string][]position)
	for _, r := range records {
		value := string(r.Value)
		visible[value] = append(visible[value], position{r.Partition, r.Offset})
	}
	order := make(callerOrder)
	for _, c := range calls {
		for _, problem := range []string{c.checkError(), c.checkRecords(visible), order.advance(c)} {
			if problem != "" {
				violations = append(violations, fmt.Sprintf("%s: %v", problem, c))
			}
		}
		for i := range c.partitions {
			delete(visible, c.value(i))
		}
	}
	for value, positions := range visible {
		violations = append(violations, fmt.Sprintf("nobody published %q, which is at %v", value, positions))
	}
	return violations
}

// checkError returns what is wrong with the call's error, or "".
func (p *publication) checkError() string {
	switch {
	case p.err == nil:
		return ""
	case txnsession.IsNotCommitted(p.err) == txnsession.IsOutcomeUnknown(p.err):
		return "the error must satisfy exactly one of IsNotCommitted and IsOutcomeUnknown"
	case txnsession.IsFatal(p.err):
		return "the publisher has stopped, although it has no successor"
	}
	return ""
}

// checkRecords returns what is wrong with the call's visible records, or "".
func (p *publication) checkRecords(visible map[string][]position) string {
	isCommitted := p.err == nil
	found := 0
	for i, partition := range p.partitions {
		positions := visible[p.value(i)]
		switch {
		case len(positions) == 0:
			continue
		case len(positions) > 1:
			return fmt.Sprintf("record %d is duplicated, at %v", i, positions)
		case positions[0].partition != partition:
			return fmt.Sprintf("record %d is in the wrong partition, at %v", i, positions[0])
		case isCommitted && positions[0] != p.reported[i]:
			return fmt.Sprintf("record %d is at %v, but was reported at %v", i, positions[0], p.reported[i])
		}
		found++
	}
	isWhole := found == len(p.partitions)
	isAbsent := found == 0
	switch {
	case !isWhole && !isAbsent:
		return fmt.Sprintf("only %d of the records are visible", found)
	case isCommitted && isAbsent:
		return "committed records are missing"
	case txnsession.IsNotCommitted(p.err) && isWhole:
		return "records that were reported as not committed are visible"
	}
	return ""
}

// callerOrder has, for each caller and partition, the lowest offset that the next record may have.
type callerOrder map[int][partitions]int64

// advance moves past the records of c, and returns what is wrong with their order, or "". Only successful calls
// have an order: one with an unknown outcome may still be running when its caller makes the next.
func (o callerOrder) advance(c *publication) (problem string) {
	if c.err != nil {
		return ""
	}
	lowest := o[c.caller]
	for i, partition := range c.partitions {
		offset := c.reported[i].offset
		if offset < lowest[partition] {
			problem = fmt.Sprintf("record %d has overtaken an earlier one of its caller", i)
		}
		lowest[partition] = offset + 1
	}
	o[c.caller] = lowest
	return problem
}

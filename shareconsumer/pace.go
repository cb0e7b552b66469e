package shareconsumer

import (
	"time"

	"github.com/ktxn/ktxn/internal/share/locksize"
)

// pace applies package locksize to a consumer. A loop or sink measures its own calls, and sets ownersLimit. For any other
// application, work lasts from the Poll that returns a record until the first Poll after its acknowledgement. That
// includes a commit or a sleep, during which buffered records wait too. protocol.mu guards it.
type pace struct {
	proto *protocol

	rule        locksize.Pace
	sizes       locksize.Sizes
	ownersLimit locksize.Limit

	pollLimit  int  // the last Poll's argument; 0 if it has left the limit to the consumer
	hasExpired bool // locks have expired in the buffer, so the application has asked for more than it can finish

	// The records that the application has ended since the last measurement.
	finished, failed int
	oldest           timestamp // when the first of them was polled
}

// noteEnded counts a polled record that the application has finished, or else has released or rewound.
func (p *pace) noteEnded(r *lockedRecord, isFinished bool) {
	if p.finished+p.failed == 0 || r.polledAt.isBefore(p.oldest) {
		p.oldest = r.polledAt
	}
	if isFinished {
		p.finished++
	} else {
		p.failed++
	}
}

// measure passes the records that have ended to the rule.
func (p *pace) measure(now time.Time) {
	decidesBatchSize := p.pollLimit == 0 || p.pollLimit > 1 && p.hasExpired
	work := locksize.Work{Records: p.finished + p.failed, Took: p.oldest.age(now), IsBatch: decidesBatchSize}
	if !p.proto.cfg.autoRenew {
		work.Lock = p.proto.lockDuration
	}
	switch {
	case p.finished == 0:
		work.End = locksize.Failed
	case p.failed > p.finished:
		work.End = locksize.PartlyFailed
	}
	if work.Records > 0 {
		p.rule.Note(work)
	}
	p.finished = 0
	p.failed = 0
}

// measureIfPolling ends a measurement if another goroutine is waiting in Poll. The next Poll may be hours away, and that
// time is no work. mu is held.
func (pr *protocol) measureIfPolling(now time.Time) {
	if pr.pollsWaiting > 0 {
		pr.pace.measure(now)
	}
}

// beginPoll ends a measurement, and returns how many records a Poll with this argument may return.
func (p *pace) beginPoll(maxRecords int, now time.Time) int {
	p.measure(now)
	p.pollLimit = max(0, maxRecords)
	switch {
	case maxRecords > 0:
		return maxRecords
	case p.proto.cfg.hasMaxRecords:
		return int(p.proto.cfg.maxRecords)
	}
	return p.limit().Records
}

func (p *pace) limit() locksize.Limit {
	if p.proto.cfg.isSource {
		return locksize.Limit{Records: p.ownersLimit.Records, Bytes: min(p.ownersLimit.Bytes, int64(p.proto.cfg.maxBytes))}
	}
	return locksize.Limit{Records: p.rule.Records(), Bytes: int64(p.proto.cfg.maxBytes)}
}

// requested returns how many records the application has asked each fetch for, or 0 if the rule alone decides.
func (p *pace) requested() int {
	switch {
	case p.proto.cfg.isSource || p.hasExpired:
		return 0
	case p.proto.cfg.hasMaxRecords:
		return int(p.proto.cfg.maxRecords)
	}
	return min(p.pollLimit, locksize.PerFetch)
}

// isQuick reports whether the application takes full fetches, so that Poll may fetch ahead.
func (p *pace) isQuick() bool {
	return max(p.limit().Records, p.requested()) >= p.mostPerFetch()
}

// mostForSmallPolls is the largest fetch of an application that polls fewer records at a time. More would save it next to
// nothing, and each restart would cost them all a delivery.
const mostForSmallPolls = 500

// mostPerFetch returns the largest record limit of a fetch.
func (p *pace) mostPerFetch() int {
	cfg := &p.proto.cfg
	switch {
	case cfg.hasMaxRecords:
		return int(cfg.maxRecords)
	case cfg.isSource || p.pollLimit == 0:
		return locksize.PerFetch
	}
	return min(max(p.pollLimit, mostForSmallPolls), locksize.PerFetch)
}

package calltest_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kgo"
)

// record is one attempt to produce. Its key is its ID, so a retry of a kgo.Record is another record.
type record struct {
	id         int
	call       *call
	object     *kgo.Record
	do         *loan // the innermost Do of the call's session that its context comes from, or nil
	handle     *loan // in which For has returned its producer, or nil
	topic      string
	size       int
	hasPromise bool
	isRetry    bool
	trap       trap

	reports []error // from its promise or ProduceSync
}

const (
	missingTopic = "missing"
	oversize     = 2 * maxBatchBytes
)

func (r *record) key() []byte { return strconv.AppendInt(nil, int64(r.id), 10) }

// value can be compressed by about a quarter, so that compressed batches become too large too.
func (r *record) value() []byte {
	value := bytes.Repeat([]byte{'.'}, r.size)
	letters := rand.NewPCG(uint64(r.id), 0)
	for i := range r.size * 3 / 4 {
		value[i] = 'a' + byte(letters.Uint64()%26)
	}
	return value
}

func (r *record) headers() []kgo.RecordHeader { return []kgo.RecordHeader{{Key: "id", Value: r.key()}} }

// isWatched reports whether the program gets the record's result.
func (r *record) isWatched() bool { return r.hasPromise || r.call.op == opProduceSync }

// isOfFailedDo reports whether the record's producer and context both come from one Do that has failed. Any other
// record joins whichever transaction is open.
func (r *record) isOfFailedDo() bool { return r.do != nil && r.do == r.handle && r.do.leave.err != nil }

func (r *record) isUnwritable() bool { return r.topic == missingTopic || r.size == oversize }

func (r *record) describe() string {
	return fmt.Sprintf("record %d (topic %s, %d bytes, promise %t, retry %t, Do's context %t, and its producer %t, panic %q, reports %v)",
		r.id, r.topic, r.size, r.hasPromise, r.isRetry, r.do != nil, r.do != nil && r.do == r.handle, r.trap.place, r.reports)
}

func (r *record) String() string { return fmt.Sprint(r.describe(), " of ", r.call) }

// newRecord adds a record to the history, and returns it with the object to produce.
func (c caller) newRecord(made *call) (*record, *kgo.Record) {
	r := &record{call: made, handle: c.handle, topic: pick(c.dice, topics...), size: pick(c.dice, 10, 100, 400), trap: c.drawTrap()}
	for _, l := range c.dos {
		if l.session == made.session {
			r.do = l
		}
	}
	if c.errs("missing topic", 150) {
		r.topic = missingTopic
	}
	if c.errs("oversized record", 80) {
		r.size = oversize
	}
	object := c.takeForRetry()
	if r.isRetry = object != nil; !r.isRetry {
		object = new(kgo.Record)
	}
	r.object = object
	c.add(r)
	object.Topic, object.Key, object.Value, object.Headers = r.topic, r.key(), r.value(), r.headers()
	return r, object
}

func (h *history) add(r *record) {
	h.writing.Lock()
	defer h.writing.Unlock()
	r.id = len(h.records)
	h.records = append(h.records, r)
}

func (h *history) recordCount() int {
	h.writing.Lock()
	defer h.writing.Unlock()
	return len(h.records)
}

// recordOf returns nil if the key is no record's.
func (h *history) recordOf(key []byte) *record {
	h.writing.Lock()
	defer h.writing.Unlock()
	id, err := strconv.Atoi(string(key))
	if err != nil || id < 0 || id >= len(h.records) {
		return nil
	}
	return h.records[id]
}

// recordIn returns the latest record of an object.
func (h *history) recordIn(object *kgo.Record) *record {
	h.writing.Lock()
	defer h.writing.Unlock()
	for _, r := range slices.Backward(h.records) {
		if r.object == object {
			return r
		}
	}
	return nil
}

func (h *history) report(r *record, err error) {
	h.writing.Lock()
	defer h.writing.Unlock()
	r.reports = append(r.reports, err)
}

// keepForRetry lets a later call produce a failed object again, with whatever the library has left in it.
func (w *world) keepForRetry(object *kgo.Record, err error) {
	if err == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.reusable = append(w.reusable, object)
}

// takeForRetry returns nil if the caller uses a new object.
func (c caller) takeForRetry() *kgo.Record {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.reusable) == 0 || !c.sometimes("retry a record", 2) {
		return nil
	}
	object := c.reusable[0]
	c.reusable = slices.Delete(c.reusable, 0, 1)
	return object
}

// overwriterOf returns a function that may reuse the object's buffers, as bufio.Scanner does.
func (c caller) overwriterOf(object *kgo.Record) func() {
	if !c.sometimes("overwrite the buffers", 1) {
		return func() {}
	}
	key, value, headers := object.Key, object.Value, object.Headers
	return func() {
		clear(key)
		clear(value)
		clear(headers[0].Value)
		clear(headers)
	}
}

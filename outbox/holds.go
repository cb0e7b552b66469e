package outbox

import "slices"

// holds remembers why rows wait and where they are, so that the floor can return to them. A key waits until
// its hold is released here, whatever the table says. After a PutBack in SQL, a new row would otherwise
// overtake those below the floor.
type holds struct {
	byKey   map[int64]*hold // by key_hash
	byTopic map[string]*hold
	queue   []*hold // all of them, in the order in which they are reviewed
}

// hold stands for the waiting rows of one key or one topic.
type hold struct {
	// rows spans the IDs of the waiting rows.
	rows idRange
	// watched is a key's failed row, or a topic's last row. The hold ends when that row is changed or deleted.
	watched head
}

func newHolds() holds { return holds{byKey: make(map[int64]*hold), byTopic: make(map[string]*hold)} }

func (h *holds) isEmpty() bool { return len(h.queue) == 0 }

// hasKeyOf reports whether r waits because of its key: it has failed, or its key has a hold.
func (h *holds) hasKeyOf(r head) bool { return r.isFailed || h.byKey[r.keyHash] != nil }

// add enters a waiting row in the hold of its key if it waits for that, and otherwise in the hold of its topic.
func (h *holds) add(r head) {
	if h.hasKeyOf(r) {
		h.byKey[r.keyHash] = h.extend(h.byKey[r.keyHash], r)
		return
	}
	held := h.extend(h.byTopic[r.topic], r)
	h.byTopic[r.topic] = held
	if r.id == held.rows.last {
		held.watched = r
	}
}

// extend widens a hold to include r, and returns it. If held is nil, it creates and queues a hold that watches r.
func (h *holds) extend(held *hold, r head) *hold {
	if held == nil {
		held = &hold{rows: idRange{r.id, r.id}, watched: r}
		h.queue = append(h.queue, held)
	}
	held.rows = held.rows.span(idRange{r.id, r.id})
	return held
}

// releaseTopic removes the hold of a topic, and returns the range of its rows. ok is false if there was no hold.
func (h *holds) releaseTopic(topic string) (rows idRange, ok bool) {
	held := h.byTopic[topic]
	if held == nil {
		return rows, false
	}
	delete(h.byTopic, topic)
	h.queue = slices.DeleteFunc(h.queue, func(o *hold) bool { return o == held })
	return held.rows, true
}

// due returns the holds that the next review covers.
func (h *holds) due() []*hold { return h.queue[:min(len(h.queue), maxListed)] }

// watchedIDs returns the IDs of the rows that the next review needs.
func (h *holds) watchedIDs() (ids []int64) {
	for _, held := range h.due() {
		ids = append(ids, held.watched.id)
	}
	return ids
}

// review releases the due holds whose watched rows have been changed or deleted, and returns the ranges of their rows.
// The other due holds go to the end of the queue. now holds the rows of watchedIDs that still exist.
func (h *holds) review(now []head) (released []idRange) {
	byID := make(map[int64]head, len(now))
	for _, r := range now {
		byID[r.id] = r
	}
	due := h.due()
	h.queue = h.queue[len(due):]
	for _, held := range due {
		w := held.watched
		r, exists := byID[w.id]
		isUnchanged := exists && r.topic == w.topic && r.isFailed == w.isFailed
		switch {
		case isUnchanged:
			h.queue = append(h.queue, held)
			continue
		case w.isFailed:
			delete(h.byKey, w.keyHash)
		default:
			delete(h.byTopic, w.topic)
		}
		released = append(released, held.rows)
	}
	return released
}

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

type hold struct {
	rows idRange
	// witness is a key's failed row, or a topic's last row. The hold ends when that is changed or deleted.
	witness head
}

func newHolds() holds { return holds{byKey: make(map[int64]*hold), byTopic: make(map[string]*hold)} }

func (h *holds) isEmpty() bool { return len(h.queue) == 0 }

func (h *holds) hasKeyOf(r head) bool { return r.isFailed || h.byKey[r.keyHash] != nil }

// add takes a row that waits for its key, or else for its topic.
func (h *holds) add(r head) {
	if h.hasKeyOf(r) {
		h.byKey[r.keyHash] = h.extend(h.byKey[r.keyHash], r)
		return
	}
	held := h.extend(h.byTopic[r.topic], r)
	if h.byTopic[r.topic] = held; r.id == held.rows.last {
		held.witness = r
	}
}

func (h *holds) extend(held *hold, r head) *hold {
	if held == nil {
		held = &hold{idRange{r.id, r.id}, r}
		h.queue = append(h.queue, held)
	}
	held.rows = held.rows.span(idRange{r.id, r.id})
	return held
}

// releaseTopic returns where the topic's rows are, if it has any.
func (h *holds) releaseTopic(topic string) (rows idRange, ok bool) {
	held := h.byTopic[topic]
	if held == nil {
		return rows, false
	}
	delete(h.byTopic, topic)
	h.queue = slices.DeleteFunc(h.queue, func(o *hold) bool { return o == held })
	return held.rows, true
}

func (h *holds) due() []*hold { return h.queue[:min(len(h.queue), maxListed)] }

// witnesses returns the IDs of the rows that the next review needs.
func (h *holds) witnesses() (ids []int64) {
	for _, held := range h.due() {
		ids = append(ids, held.witness.id)
	}
	return ids
}

// review takes the witnesses as they are now, and returns where the rows are that it has released.
func (h *holds) review(now []head) (released []idRange) {
	byID := make(map[int64]head, len(now))
	for _, r := range now {
		byID[r.id] = r
	}
	due := h.due()
	h.queue = h.queue[len(due):]
	for _, held := range due {
		w := held.witness
		switch r, exists := byID[w.id]; {
		case exists && r.topic == w.topic && r.isFailed == w.isFailed:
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

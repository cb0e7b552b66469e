package group

import "time"

// shape describes some fetched batches.
type shape struct {
	// expansion is how many bytes of memory a byte of a response decodes to, with each record's overhead. Small records
	// that compress well reach 30.
	expansion float64
	// batchBytes is the size of the largest batch in its response.
	batchBytes int64
	// decodedBatchBytes is the most memory that one batch has decoded to.
	decodedBatchBytes int64
}

// worstOf returns the larger value of each field.
func worstOf(a, b shape) shape {
	return shape{
		expansion:         max(a.expansion, b.expansion),
		batchBytes:        max(a.batchBytes, b.batchBytes),
		decodedBatchBytes: max(a.decodedBatchBytes, b.decodedBatchBytes),
	}
}

// shapeMeter predicts the shape of the next responses from the recent batches.
//
// It divides the batches into samples, and takes the worst sample of the last minute or two. An average would be too
// low whenever a topic that compresses well follows one that does not. The worst single batch would be too high,
// because one record full of zeros would shrink all responses.
type shapeMeter struct {
	heldBytes int64 // that of the fetchSizer, by which samples are sized

	open        sample    // the batches since the last complete sample
	completedAt time.Time // when the last sample was completed; zero before the first

	current, previous shape     // the worst of the complete samples in this period, and in the one before
	periodBegan       time.Time // when the first sample of this period was completed
}

// sample is the sum of consecutive batches.
type sample struct {
	wireBytes, decodedBytes int64 // the sizes of all batches, in their responses and in memory
	maxWire, maxDecoded     int64 // the same for the largest batch
}

func (s sample) shape() shape {
	expansion := float64(s.decodedBytes) / float64(max(1, s.wireBytes))
	return shape{expansion: max(1, expansion), batchBytes: max(1, s.maxWire), decodedBatchBytes: s.maxDecoded}
}

// sizingPeriod is for how long a response says something about the next ones.
const sizingPeriod = time.Minute

// add counts a batch, and reports whether that has completed a sample.
func (m *shapeMeter) add(wireBytes, decodedBytes int64) (isComplete bool) {
	m.open.wireBytes += wireBytes
	m.open.decodedBytes += decodedBytes
	m.open.maxWire = max(m.open.maxWire, wireBytes)
	m.open.maxDecoded = max(m.open.maxDecoded, decodedBytes)
	if !m.isSampleComplete() {
		return false
	}
	m.completedAt = time.Now()
	periodAge := m.completedAt.Sub(m.periodBegan)
	if periodAge >= 2*sizingPeriod {
		m.current = shape{}
	}
	if periodAge >= sizingPeriod {
		m.previous = m.current
		m.current = shape{}
		m.periodBegan = m.completedAt
	}
	m.current = worstOf(m.current, m.open.shape())
	m.open = sample{}
	return true
}

// isSampleComplete reports whether the open sample decodes to an eighth of heldBytes. A sample that compresses unusually well
// continues up to all of heldBytes, since it may have only a few odd records.
func (m *shapeMeter) isSampleComplete() bool {
	if m.open.shape().expansion > untestedExpansion {
		return m.open.decodedBytes >= m.heldBytes
	}
	return m.open.decodedBytes >= m.heldBytes/8
}

// shape returns the prediction. Its expansion and batchBytes are at least 1.
func (m *shapeMeter) shape() shape {
	if m.completedAt.IsZero() {
		return m.open.shape()
	}
	return worstOf(m.current, m.previous)
}

// isRecent reports whether enough has been fetched lately to trust the prediction.
func (m *shapeMeter) isRecent() bool { return time.Since(m.completedAt) < sizingPeriod }

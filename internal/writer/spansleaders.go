package writer

// SpansLeaders reports whether the open transaction runs under TV2 and has records for more than one leader.
func (w *Writer) SpansLeaders() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.tx == nil || !w.tx.tv2 || w.tx.err != nil {
		return false
	}
	var first *sink
	for _, p := range w.tx.partitions {
		if first == nil {
			first = p.sink
		} else if p.sink != nil && p.sink != first {
			return true
		}
	}
	return false
}

package writer

import (
	"bytes"
	"runtime"

	"github.com/twmb/franz-go/pkg/kgo"
)

// finishSlots limits how many batches the process compresses and checksums concurrently.
// More would starve the connections' goroutines.
var finishSlots = make(chan struct{}, runtime.GOMAXPROCS(0))

// scratch holds buffers that batches are compressed into before they are copied back.
var scratch = make(chan *bytes.Buffer, cap(finishSlots))

// smallBatch is the largest batch whose checksum is computed under mu: for a small one,
// that takes less time than handing it to a worker.
const smallBatch = 16 << 10

// tinyBatch is the largest batch that is also compressed under mu.
const tinyBatch = 1 << 10

// finish advances a closed batch toward batchReady. Compression starts immediately; the
// header and checksum are written once the batch has its sequence number.
func (w *Writer) finish(b *batch) {
	if b.finishing || b.state != batchClosed {
		return
	}
	if w.opts.Compressor == nil {
		b.compressed = true
	}
	if builtIn := w.opts.Codecs != nil; builtIn && !b.compressed && len(b.buf) <= tinyBatch {
		b.compress(w.opts.Compressor) // a user's own compressor never runs under mu
		b.compressed = true
	}
	if b.compressed && !b.numbered {
		return // finish is called again once b is numbered
	}
	if b.compressed && len(b.buf) <= smallBatch {
		b.writeHeader(b.p.tx.id, b.p.tx.epoch, b.seq)
		b.state = batchReady
		return
	}
	b.finishing = true
	w.unfinishedBatches = append(w.unfinishedBatches, b)
	if w.finishers < cap(finishSlots) {
		w.finishers++
		go w.finishBatches(w.opts.Compressor)
	}
}

// finishBatches compresses and checksums batches until none is left.
func (w *Writer) finishBatches(c kgo.Compressor) {
	w.mu.Lock()
	for len(w.unfinishedBatches) > 0 {
		b := popFirst(&w.unfinishedBatches)
		w.unlockAndSend()
		finishSlots <- struct{}{}
		w.finishBatch(b, c)
		<-finishSlots
		w.mu.Lock()
	}
	w.finishers--
	w.unlockAndSend()
}

// finishBatch compresses b and, if it is numbered, checksums it. mu is not held.
func (w *Writer) finishBatch(b *batch, c kgo.Compressor) {
	if !b.compressed {
		b.compress(c)
	}
	w.mu.Lock()
	defer w.unlockAndSend()
	b.compressed = true
	final := b.state == batchClosed && b.numbered
	seq := b.seq
	if final {
		w.mu.Unlock()
		b.writeHeader(b.p.tx.id, b.p.tx.epoch, seq)
		w.mu.Lock()
	}
	b.finishing = false
	switch {
	case b.state.finished(): // it was dropped meanwhile
		b.freeBuf()
	case final && b.numbered && b.seq == seq:
		b.state = batchReady
		b.p.sendIfDue()
	default:
		w.finish(b) // it may have been numbered or renumbered meanwhile
	}
}

// compress replaces the encoded records with their compressed form, if that is smaller.
func (b *batch) compress(c kgo.Compressor) {
	var dst *bytes.Buffer
	select {
	case dst = <-scratch:
		dst.Reset()
	default:
		dst = new(bytes.Buffer)
	}
	out, codec := c.Compress(dst, b.buf)
	if out != nil && codec > kgo.CodecNone && len(out) < len(b.buf) {
		b.buf = append(b.buf[:0], out...)
		b.codec = codec
	}
	select {
	case scratch <- dst:
	default:
	}
}

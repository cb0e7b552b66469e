package main

import (
	"bytes"
	"cmp"
	"compress/flate"
	"crypto/sha256"
	"io"
	"runtime/debug"
	"slices"

	"github.com/twmb/franz-go/pkg/kbin"

	"github.com/ktxn/ktxn/txnsession"
)

// txnRow names a transaction, and holds what has become of it.
type txnRow struct {
	line   int // line is the row's line number in the input, or 0 if the row is not from a file or stdin.
	txn    txnsession.PreparedTxn
	onlyID bool // onlyID reports that txn has only a transactional ID, which stands for its latest transaction.
	result endResult
	detail string
}

const (
	// txnChunkBytes is the size of a chunk before compression. That is thousands of rows, so requests are still batched.
	txnChunkBytes = 512 << 10

	// From txnManyRows on, the heap grows by txnGCPercent between collections instead of doubling. They are cheap,
	// since chunks have no pointers. Under a fixed memory limit, the collector would run nonstop once the rows exceed it.
	txnManyRows  = 100_000
	txnGCPercent = 25
)

// txnStore holds the rows of commit or abort in compressed chunks, and unpacks one chunk at a time.
//
// The rows cannot be streamed. Nothing may be sent before the last line is validated, and stdin can be read
// only once. Nothing may be printed before the last transaction has ended, or "ktxn commit | head" would be
// killed halfway. A temporary file would fail in a read-only container.
//
// Call add for each row, then seal, and only then the other methods.
type txnStore struct {
	// count is the number of rows, including repeated ones.
	count int
	// listed counts the rows of a file that come from a table of a coordinator's descriptions instead of from a writer.
	listed int
	// pending counts the distinct transactions that have no result yet.
	pending int
	// chunks holds the rows in input order, encoded and compressed.
	chunks [][]byte
	// first holds, for each row, the index of the first row with the same transaction.
	first []int32

	// tail holds the encoded rows that are not yet in a chunk, and keys has a key for each row. seal clears both.
	tail []byte
	keys []txnKey
}

// txnKey finds repeated rows in less memory than a map of them would take.
type txnKey struct {
	hash  [12]byte
	index int32
}

func txnStoreOf(rows []txnRow) *txnStore {
	s := new(txnStore)
	for _, row := range rows {
		s.add(row)
	}
	s.seal()
	return s
}

func (s *txnStore) add(row txnRow) {
	if len(s.tail) >= txnChunkBytes {
		s.chunks = append(s.chunks, packTxnChunk(s.tail))
		s.tail = s.tail[:0]
	}
	s.tail = row.appendTo(s.tail)
	row.line = 0 // rows that differ only in their line must have the same hash
	hash := sha256.Sum256(row.appendTo(nil))
	s.keys = append(s.keys, txnKey{[12]byte(hash[:]), int32(s.count)})
	s.count++
	if s.count == txnManyRows {
		debug.SetGCPercent(txnGCPercent) // the process exits after this command
	}
}

// seal finds the repeated rows, counts the distinct ones as pending, and packs the last chunk.
func (s *txnStore) seal() {
	slices.SortFunc(s.keys, func(a, b txnKey) int {
		return cmp.Or(bytes.Compare(a.hash[:], b.hash[:]), cmp.Compare(a.index, b.index))
	})
	s.first = make([]int32, s.count)
	var first txnKey
	for i, key := range s.keys {
		if i == 0 || key.hash != first.hash {
			first = key
			s.pending++
		}
		s.first[key.index] = first.index
	}
	s.chunks = append(s.chunks, packTxnChunk(s.tail))
	s.tail = nil
	s.keys = nil
}

// all yields the rows with their indexes.
func (s *txnStore) all(yield func(int, txnRow) bool) {
	index := 0
	for _, chunk := range s.chunks {
		for _, row := range unpackTxnChunk(chunk) {
			if !yield(index, row) {
				return
			}
			index++
		}
	}
}

// isRepeat reports whether an earlier row names the same transaction.
func (s *txnStore) isRepeat(index int) bool { return int(s.first[index]) < index }

// update lets change modify the pending rows, a chunk at a time. A repeated row is left out and gets the result
// of the first: an older client keeps its epoch, so a second request could end its next transaction.
func (s *txnStore) update(change func([]*txnRow)) {
	results := make([]endResult, 0, s.count)
	s.pending = 0
	for c, chunk := range s.chunks {
		rows := unpackTxnChunk(chunk)
		start := len(results) // the index of the chunk's first row
		var pending []*txnRow
		for i := range rows {
			if rows[i].result == resultPending && !s.isRepeat(start+i) {
				pending = append(pending, &rows[i])
			}
		}
		change(pending)
		var encoded []byte
		for i, row := range rows {
			switch first := int(s.first[start+i]); {
			case first < start: // the row repeats one in an earlier chunk
				row.result, row.detail = results[first], "repeats an earlier row"
			case first < start+i: // the row repeats one in this chunk
				row = rows[first-start]
				row.line = rows[i].line
			case row.result == resultPending:
				s.pending++
			}
			results = append(results, row.result)
			encoded = row.appendTo(encoded)
		}
		s.chunks[c] = packTxnChunk(encoded)
	}
}

func (r txnRow) appendTo(b []byte) []byte {
	b = kbin.AppendVarint(b, int32(r.line))
	b = kbin.AppendBool(b, r.onlyID)
	b = kbin.AppendVarintString(b, string(r.result))
	b = kbin.AppendVarintString(b, r.detail)
	return kbin.AppendVarintString(b, r.txn.String())
}

// packTxnChunk compresses encoded rows. It cannot fail, because it writes to memory.
func packTxnChunk(encoded []byte) []byte {
	var packed bytes.Buffer
	w, _ := flate.NewWriter(&packed, flate.BestSpeed)
	_, _ = w.Write(encoded)
	_ = w.Close()
	return bytes.Clone(packed.Bytes()) // without the spare capacity
}

// unpackTxnChunk cannot fail, because it reads only valid rows that packTxnChunk has written.
func unpackTxnChunk(packed []byte) (rows []txnRow) {
	encoded, _ := io.ReadAll(flate.NewReader(bytes.NewReader(packed)))
	for r := (kbin.Reader{Src: encoded}); len(r.Src) > 0; {
		row := txnRow{line: int(r.Varint()), onlyID: r.Bool(), result: endResult(r.VarintString()), detail: r.VarintString()}
		row.txn, _ = txnsession.ParsePreparedTxn(r.VarintString())
		rows = append(rows, row)
	}
	return rows
}

package main

import (
	"crypto/sha256"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/txnsession"
)

// txnLongRow has an ID of over 100 bytes, with as much randomness as a UUID.
func txnLongRow(i int) txnRow {
	random := sha256.Sum256([]byte(strconv.Itoa(i)))
	return txnRow{line: i + 1, txn: txnsession.PreparedTxn{
		TransactionalID: fmt.Sprintf("payments-settlement-production-eu-central-1-exactly-once-kafka-sink-%x-%d", random[:16], i),
		ProducerID:      int64(4_000_000 + i), ProducerEpoch: int16(random[16]), TransactionVersion: 2,
		Witness: txnsession.Witness{Topic: "payments.settled", TopicID: [16]byte{1}, Partition: int32(random[17]), Offset: int64(i) * 977},
	}}
}

func TestTxnStoreFitsAMillionRowsIn75MiB(t *testing.T) {
	const sample = 10_000
	var s txnStore
	for i := range sample {
		s.add(txnLongRow(i))
	}
	s.seal()
	s.update(func(rows []*txnRow) {
		require.Less(t, len(rows), sample/2, "the rows are unpacked a part at a time")
		for _, row := range rows {
			row.result, row.detail = resultUnknown, row.txn.TransactionalID+": "+unknownIDText
		}
	})
	held := 0
	for _, chunk := range s.chunks {
		held += cap(chunk)
	}
	require.Less(t, held/sample*maxInputRows, 75<<20)
}

func TestTxnStoreEndsARepeatedRowOnce(t *testing.T) {
	const distinct = 3_000
	var rows []txnRow
	for i := range 4 * distinct { // each is repeated on the next line, and in a later chunk
		rows = append(rows, txnRow{line: i + 1, txn: txnLongRow(i / 2 % distinct).txn})
	}
	s := txnStoreOf(rows)
	results := []endResult{resultAborted, resultCommitted}
	for pass, result := range results {
		left := distinct / (pass + 1)
		require.Equal(t, left, s.pending)
		s.update(func(pending []*txnRow) {
			left -= len(pending)
			for _, row := range pending {
				if results[row.txn.ProducerID%2] == result {
					row.result = result
				}
			}
		})
		require.Zero(t, left)
	}
	var got []txnRow
	for i, row := range s.all {
		rows[i].result, row.detail = results[row.txn.ProducerID%2], ""
		got = append(got, row)
	}
	require.Equal(t, rows, got)
}

func TestTxnStoreReturnsEveryFormOfRowUnchanged(t *testing.T) {
	for _, id := range []string{"a", " a:b:\n", "\ufeff", "\xff\x00", strings.Repeat("x", 1<<15-1)} {
		rows, err := txnRowsOfArgs([]string{id, "ktxn1:-1:-1:0:0:e::" + id, "ktxn1:0:0:-1:1798433054097:::" + id})
		require.NoError(t, err)
		largest, err := parseTxnFields(id, "9223372036854775807", "32767")
		require.NoError(t, err)
		rows = append(rows, txnRow{line: maxInputBytes, txn: largest, result: resultUnknown, detail: id}, txnLongRow(1))
		var got []txnRow
		for _, row := range txnStoreOf(rows).all {
			got = append(got, row)
		}
		require.Equal(t, rows, got)
	}
}

func TestTxnRowLimitCountsOnlyRows(t *testing.T) {
	for text, errs := range map[string]int{"# the last\n\na 1 2\n\n": 0, "a 1 2\nb 1 2\n": 1} {
		p := rowParser{rows: txnStore{count: maxInputRows - 1}}
		p.read(strings.NewReader(text))
		require.Len(t, p.errs, errs, text)
	}
}

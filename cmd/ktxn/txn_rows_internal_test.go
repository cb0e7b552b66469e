package main

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"
	"golang.org/x/text/encoding/unicode"

	"github.com/ktxn/ktxn/txnsession"
)

func parsedTxnRows(r io.Reader) (txns []txnsession.PreparedTxn, _ error) {
	var p rowParser
	p.read(r)
	for _, row := range p.rows.all {
		txns = append(txns, row.txn)
	}
	return txns, errors.Join(p.errs...)
}

func asUTF16(t *testing.T, text string) string {
	t.Helper()
	encoded, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(text)
	require.NoError(t, err)
	return encoded
}

func TestRowsAreReadAsPeopleSaveThem(t *testing.T) {
	want := []txnsession.PreparedTxn{
		{TransactionalID: "prepared", ProducerID: 7, TransactionVersion: -1},
		{TransactionalID: "bü, c", ProducerID: 8, ProducerEpoch: 3, TransactionVersion: -1},
	}
	for name, text := range map[string]string{
		"spaces":            "prepared  7 0\n  \"bü, c\" 8   3  ",
		"commas":            "prepared, 7, 0\n\"bü, c\",\"8\",3,,\n,,\n",
		"semicolons":        "sep=;\r\nprepared;7;0\r\n\r\nbü, c ; 8 ; 3\r\n",
		"tabs and CR":       "prepared\t7\t0\rbü, c\t8\t3\r",
		"BOM and header":    "\ufeffid,producerID,epoch\nprepared,7,0\n\"bü, c\",8,3\n",
		"other header":      "Name;Nummer;Epoche\nprepared;7;0\nbü, c;8;3\n",
		"more columns":      "\tEpoch\tProducer ID\ttransactional_id\tnote\n\t0\t7\tprepared\t\n1\t3\t8\tbü, c\tlate\n",
		"title":             "Prepared transactions\nas of 2026-01-01\n\nid;pid;epoch\nprepared;7.0;0.0\nbü, c;8;3\n",
		"comments":          "# 2026-01-01\n#ktxn1:1:1:2:0:::x\nprepared 7 0\n# x,1,1\n\"bü, c\" 8 3\n",
		"UTF-16":            asUTF16(t, "\"id\",\"pid\",\"epoch\"\r\n\"prepared\",\"7\",\"0\"\r\n\"bü, c\",\"8\",\"3\"\r\n"),
		"texts":             "prepared\r\nktxn1:7:0:-1:0:::prepared \r\n\ufeffktxn1:8:3:-1:0:::bü, c\r\n",
		"quoted texts":      "\"ktxn1:7:0:-1:0:::prepared\"\n\"ktxn1:8:3:-1:0:::bü, c\";\n",
		"column of text":    "id,prepared\n1,ktxn1:7:0:-1:0:::prepared\n2,\"ktxn1:8:3:-1:0:::bü, c\"\n",
		"psql":              "  prepared  \n------------\n ktxn1:7:0:-1:0:::prepared\n ktxn1:8:3:-1:0:::bü, c\n(2 rows)\n\n",
		"psql, two columns": " prepared | at\n----+---\n ktxn1:7:0:-1:0:::prepared | 1\n ktxn1:8:3:-1:0:::bü, c    | 2\n(2 rows)\n",
		"mysql":             "+---+\n| prepared |\n+---+\n| ktxn1:7:0:-1:0:::prepared |\n| ktxn1:8:3:-1:0:::bü, c    |\n+---+\n2 rows in set (0.00 sec)\n",
		"Kafka's table":     "TransactionalId\tProducerId\tProducerEpoch\tTransactionState\nprepared\t7\t0\tOngoing \nbü, c\t8\t3\tOngoing\n",
		"own states":        "id,pid,epoch,transaction_state\nprepared,7,0,PREPARED\n\"bü, c\",8,3,PREPARED\n",
		"JSON":              `{"prepared":"ktxn1:7:0:-1:0:::prepared"}` + "\n" + `{"line":1,"prepared":"ktxn1:8:3:-1:0:::bü, c"}`,
	} {
		got, err := parsedTxnRows(iotest.OneByteReader(strings.NewReader(text)))
		require.NoError(t, err, name)
		require.Equal(t, want, got, name)
	}
	got, err := parsedTxnRows(strings.NewReader(`" #a ""b"" ",1,2`))
	require.NoError(t, err)
	require.Equal(t, ` #a "b" `, got[0].TransactionalID)
	for _, text := range []string{`"ktxn1:7:0:2:0:::a|b"`, "prepared\nktxn1:7:0:2:0:::a|b"} {
		got, err = parsedTxnRows(strings.NewReader(text))
		require.NoError(t, err)
		require.Equal(t, "a|b", got[0].TransactionalID)
	}
}

func TestBadRowsAreNamedByLine(t *testing.T) {
	for text, want := range map[string]string{
		"a 1 2\r\n\r\nb 1\r\n":    "line 3: expected a PreparedTxn",
		"a,1,x\nb,1,2":            `line 1: the epoch is "x"`,
		"a,1,32768":               "line 1: the epoch",
		"a;1,234;5":               `line 1: the producer ID is "1,234"`,
		"a,1,234,5":               "line 1: expected",
		"a,-2,0":                  "line 1: the producer ID",
		"a,-1,-1":                 "line 1: the epoch",
		",1,0":                    "line 1: the transactional ID is empty",
		"orders\n":                "line 1: expected",
		"a 1 2\nid pid epoch":     "line 2: the producer ID",
		"\"a,1,2":                 "line 1: expected",
		"#a,1,2":                  "line 1: it may be a comment",
		"ktxn1:7:0:2:0:::a;":      "line 1: it ends with a separator",
		"ktxn1:7:0:2:0:::a|2026":  "line 1: it seems to have several columns",
		"ktxn1:7:0:2:0:::a\t2026": "line 1: it seems to have several columns",
		"ktxn1:7:0:2:0:::a  2026": "line 1: it seems to have several columns",
		"id pid epoch TransactionState\na 1 2 CompleteCommit": `line 2: the state is "CompleteCommit"`,
		"ktxn1:7:0:2":                  "line 1: invalid text form",
		"ktxn1:0:0:0:0:::":             "line 1: the transactional ID is empty",
		`{"state":"Empty"}`:            "line 1: expected a JSON object",
		"b\xfc 1 2":                    "line 1: it is not UTF-8",
		"a\x00 \x001\x00 \x002\x00":    "line 1: it is not UTF-8",
		"id,pid,epoch\na,1":            "line 2: expected 3 fields",
		"id,pid,epoch\na,1,234,5":      "line 2: expected 3 fields",
		strings.Repeat("x 1\n", 1_000): "line 10: expected",
	} {
		_, err := parsedTxnRows(strings.NewReader(text))
		require.ErrorContains(t, err, want, "%.40q", text)
		require.NotContains(t, err.Error(), "line 11")
	}
}

// endlessLine counts the bytes that were read.
type endlessLine int

func (n *endlessLine) Read(p []byte) (int, error) {
	*n += endlessLine(len(p))
	return copy(p, strings.Repeat("x", len(p))), nil
}

func TestOversizedLineIsRejectedWithoutReadingIt(t *testing.T) {
	var read endlessLine
	_, err := parsedTxnRows(io.MultiReader(strings.NewReader("a 1 2\n"), &read))
	require.ErrorContains(t, err, "line 2: it is longer than 1 MiB")
	require.Less(t, int(read), 2*maxRowBytes)
}

func TestReadingStdinCanBeInterrupted(t *testing.T) {
	stdin, writer := io.Pipe()
	defer writer.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := (&app{stdin: stdin}).readTxnRows(ctx, "-")
	require.ErrorIs(t, err, context.Canceled)
}

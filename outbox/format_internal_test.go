package outbox

import (
	"bytes"
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Released versions have stored these bytes. If a test of them fails, change the code.
const (
	headersV1 = "\x01" +
		"\x04id" + "\x06\x00\xff7" +
		"\x04id" + "\x00" +
		"\x00" + "\x01"
	receiptV1 = "\x01" + "\xd8\x04" +
		"\xd0\x0f" + "\x01\x02\x03\x04\x05\x06\x07\x08" +
		"\x02" + "\xff\xff\xff\xff\xff\xff\xff\xff" +
		"\x05" + "\x80\x00\x00\x00\x00\x00\x00\x00"
)

func TestHeadersOfVersion1(t *testing.T) {
	headers := []kgo.RecordHeader{{Key: "id", Value: []byte("\x00\xff7")}, {Key: "id", Value: []byte{}}, {}}
	require.Equal(t, []byte(headersV1), encodeHeaders(headers))
	got, err := decodeHeaders([]byte(headersV1))
	require.NoError(t, err)
	require.Equal(t, headers, got)
	require.Nil(t, encodeHeaders([]kgo.RecordHeader{}))
}

func TestReceiptOfVersion1(t *testing.T) {
	for stored, want := range map[string]receipt{
		receiptV1:  {300, []rowID{{1000, 0x0102030405060708}, {1001, -1}, {998, math.MinInt64}}},
		"\x01\x02": {batch: 1},
	} {
		require.Equal(t, []byte(stored), want.encode())
		got, err := decodeReceipt([]byte(stored))
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

func TestStartRecordOfVersion1(t *testing.T) {
	s := receiptSequence{at: progress{"box", 3, 30}}
	require.NoError(t, addAll(&s, []*kgo.Record{{Offset: 31, Key: []byte("start"), Value: []byte("\x01")}}))
	require.Equal(t, receiptSequence{at: progress{"box", 3, 30}}, s)
}

// During a rollout, rows with another hash would overtake a failed row.
func TestKeyHashIsFNV1aOfTopicZeroAndKey(t *testing.T) {
	require.Equal(t, int64(-2361327707992201626), keyHash(&kgo.Record{Topic: "orders", Key: []byte("42")}))
	require.Equal(t, int64(-2467889448658488796), keyHash(&kgo.Record{Topic: "orders", Key: []byte{}}))
	require.Equal(t, int64(5748211283184628288), keyHash(&kgo.Record{Topic: "order", Key: []byte("s42")}))
}

func TestRecordsWithoutAKeyDoNotWaitForEachOther(t *testing.T) {
	r := &kgo.Record{Topic: "orders"}
	require.NotEqual(t, keyHash(r), keyHash(r))
}

func TestLargestReceiptFitsADefaultBroker(t *testing.T) {
	r := receipt{batch: math.MaxInt64}
	for i := range int64(maxBatchSize) {
		r.rows = append(r.rows, rowID{i << 46, i}) // the gaps use up half of the IDs
	}
	require.Less(t, len(r.encode()), 990_000)
}

func TestAppendingToAHeaderLeavesTheNextIntact(t *testing.T) {
	stored := []byte(headersV1)
	headers, err := decodeHeaders(stored)
	require.NoError(t, err)
	headers[0].Value = append(headers[0].Value, "more"...)
	require.Equal(t, []byte(headersV1), stored)
}

func TestDamagedDataIsRejected(t *testing.T) {
	overflow := string(bytes.Repeat([]byte{0xff}, 11))
	for stored, want := range map[string]error{
		"\x02" + headersV1[1:]: ErrVersion, "\x00": ErrVersion,
		headersV1[:3]: errTruncated, headersV1[:4]: errTruncated, headersV1[:len(headersV1)-1]: errTruncated,
		"\x01\x00\x03": errTruncated, "\x01" + overflow: errTruncated, "\x01\xfe\xff\xff\xff\xff\xff\xff\xff\xff\x01": errTruncated,
	} {
		headers, err := decodeHeaders([]byte(stored))
		require.ErrorIs(t, err, want, "%q", stored)
		require.Nil(t, headers)
	}
	for stored, want := range map[string]error{
		"\x02" + receiptV1[1:]: ErrVersion, "": errTruncated, "\x01": errTruncated, "\x01" + overflow: errTruncated,
		receiptV1[:2]: errTruncated, receiptV1[:5]: errTruncated, receiptV1[:len(receiptV1)-1]: errTruncated,
	} {
		_, err := decodeReceipt([]byte(stored))
		require.ErrorIs(t, err, want, "%q", stored)
	}
}

func FuzzDecodeHeaders(f *testing.F) {
	f.Add([]byte(headersV1))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, stored []byte) {
		if headers, err := decodeHeaders(stored); err == nil {
			encoded := encodeHeaders(headers)
			require.LessOrEqual(t, len(encoded), len(stored))
			again, err := decodeHeaders(encoded)
			require.NoError(t, err)
			require.Equal(t, headers, again)
		}
	})
}

func FuzzDecodeReceipt(f *testing.F) {
	f.Add([]byte(receiptV1))
	f.Add([]byte{receiptVersion})
	f.Fuzz(func(t *testing.T, stored []byte) {
		if r, err := decodeReceipt(stored); err == nil {
			encoded := r.encode()
			require.LessOrEqual(t, len(encoded), len(stored))
			again, err := decodeReceipt(encoded)
			require.NoError(t, err)
			require.Equal(t, r, again)
		}
	})
}

package txnsession_test

import (
	"bytes"
	"context"
	"database/sql"
	"database/sql/driver"
	"encoding/gob"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/txn/spans"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

var (
	_ driver.Valuer = txnsession.PreparedTxn{}
	_ sql.Scanner   = (*txnsession.PreparedTxn)(nil)
)

func drawPrepared(rt *rapid.T) txnsession.PreparedTxn {
	p := txnsession.PreparedTxn{
		TransactionalID:    rapid.StringN(1, 40, -1).Draw(rt, "id"),
		ProducerID:         rapid.Int64Min(0).Draw(rt, "producer ID"),
		ProducerEpoch:      rapid.Int16Min(0).Draw(rt, "epoch"),
		TransactionVersion: rapid.Int16Range(-1, 3).Draw(rt, "version"),
		StartMillis:        rapid.Int64Min(0).Draw(rt, "start"),
		Empty:              rapid.Bool().Draw(rt, "empty"),
	}
	if rapid.Bool().Draw(rt, "witness") {
		p.Witness = txnsession.Witness{
			Topic: rapid.StringN(1, 20, -1).Draw(rt, "topic"), Partition: rapid.Int32Min(0).Draw(rt, "partition"),
			Offset: rapid.Int64Min(0).Draw(rt, "offset"),
		}
		copy(p.Witness.TopicID[:], rapid.SliceOfN(rapid.Byte(), 16, 16).Draw(rt, "topic ID"))
	}
	return p
}

func TestPreparedTxnRoundTrips(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		p := drawPrepared(rt)
		back, err := txnsession.ParsePreparedTxn(p.String())
		require.NoError(rt, err)
		require.Equal(rt, p, back)

		js, err := json.Marshal(map[string]txnsession.PreparedTxn{"x": p})
		require.NoError(rt, err)
		var m map[string]txnsession.PreparedTxn
		require.NoError(rt, json.Unmarshal(js, &m))
		require.Equal(rt, p, m["x"])

		v, err := p.Value()
		require.NoError(rt, err)
		for _, src := range []any{v, []byte(v.(string))} {
			var scanned txnsession.PreparedTxn
			require.NoError(rt, scanned.Scan(src))
			require.Equal(rt, p, scanned)
		}

		state, err := txnsession.ParsePreparedState(p.TransactionalID, p.PreparedState())
		require.NoError(rt, err)
		require.Equal(rt, p.ProducerID, state.ProducerID)
		require.Equal(rt, p.ProducerEpoch, state.ProducerEpoch)
		require.Equal(rt, int16(-1), state.TransactionVersion)
	})
}

// The text form is stored by users: it must not change.
func TestPreparedTxnTextIsStable(t *testing.T) {
	p := txnsession.PreparedTxn{
		TransactionalID: "orders:0", ProducerID: 4711, ProducerEpoch: 3, TransactionVersion: 2, StartMillis: 1796048110030,
		Witness: txnsession.Witness{Topic: "out", TopicID: [16]byte{0: 0xab, 15: 1}, Partition: 2, Offset: 99},
	}
	const text = "ktxn1:4711:3:2:1796048110030::b3V0,ab000000000000000000000000000001,2,99:orders:0"
	require.Equal(t, text, p.String())
	back, err := txnsession.ParsePreparedTxn(text)
	require.NoError(t, err)
	require.Equal(t, p, back)
	require.Equal(t, "4711:3", p.PreparedState())
	empty := txnsession.PreparedTxn{TransactionalID: "a", ProducerID: 1, Empty: true}
	require.Equal(t, "ktxn1:1:0:0:0:e::a", empty.String())
}

func TestPreparedTxnTextWithSpansIsStable(t *testing.T) {
	const text = "ktxn2:4711:3:2:0::b3V0,ab000000000000000000000000000001,2,99:AmEAAAAAAAAAAAAAAAAAAAAAAgAAAgAGb3V0qwAAAAAAAAAAAAAAAAAAAQQExgEKDowBgICAgEAEAJyN0Hg:orders:0"
	p, err := txnsession.ParsePreparedTxn(text)
	require.NoError(t, err)
	require.Equal(t, text, p.String())
	require.Equal(t, "orders:0", p.TransactionalID)
	id := [16]byte{0: 0xab, 15: 1}
	require.Equal(t, txnsession.Witness{Topic: "out", TopicID: id, Partition: 2, Offset: 99}, p.Witness)
	all, err := spans.Parse(p.Spans)
	require.NoError(t, err)
	require.Equal(t, []spans.Span{
		{Topic: "a", Partition: 0, Extent: spans.Extent{First: 0, Last: 0, Records: 1}},
		{Topic: "out", TopicID: id, Partition: 2, Extent: spans.Extent{First: 99, Last: 110, Records: 5}},
		{Topic: "out", TopicID: id, Partition: 70, Extent: spans.Extent{First: 1 << 33, Last: 1<<33 + 1, Records: 2}},
	}, all)

	var saved bytes.Buffer // gob stores the fields instead of the text
	require.NoError(t, gob.NewEncoder(&saved).Encode(p))
	var loaded txnsession.PreparedTxn
	require.NoError(t, gob.NewDecoder(&saved).Decode(&loaded))
	require.Equal(t, p, loaded)
}

func TestParsePreparedTxnRejects(t *testing.T) {
	for _, s := range []string{
		"", "ktxn1", "ktxn2:1:0:0:0:::a", "ktxn2:1:0:0:0::::a", "ktxn2:1:0:0:0:::x:a", "ktxn3:1:0:0:0::::a",
		"ktxn1:1:0:0:0:::", "ktxn1:x:0:0:0:::a", "ktxn1:1:99999:0:0:::a", "ktxn1:1:0:0:0:z::a",
		"ktxn1:-1:0:0:0:::a", "ktxn1:1:-1:0:0:::a", "ktxn1:1:0:0:0::b3V0,ab,2,99:a", "ktxn1:1:0:0:0::x:a", "ktxn1:1:0:0:0::,00000000000000000000000000000000,1,1:a",
		"ktxn1:1:0:0:0::b3V0,ab000000000000000000000000000001,x,y:a",
	} {
		_, err := txnsession.ParsePreparedTxn(s)
		var e *txnsession.Error
		require.ErrorAs(t, err, &e)
		require.ErrorContains(t, err, "invalid text form of a prepared transaction")
		var p txnsession.PreparedTxn
		require.Error(t, p.UnmarshalText([]byte(s)))
		require.Zero(t, p, "an error leaves the value alone")
	}
	for _, s := range []string{"1", ":", "1:", ":1", "-2:0", "-1:-1", "1:-1", "1:99999", "x:y"} {
		_, err := txnsession.ParsePreparedState("id", s)
		var e *txnsession.Error
		require.ErrorAs(t, err, &e, s)
	}
	_, err := txnsession.ParsePreparedState("", "1:1")
	require.ErrorIs(t, err, txnsession.ErrEmptyID)
	var e *txnsession.Error
	require.ErrorAs(t, new(txnsession.PreparedTxn).Scan(7), &e)
}

// What was never stored is the zero value, in each form that it is read from.
func TestNothingPrepared(t *testing.T) {
	none := txnsession.PreparedTxn{}
	for name, read := range map[string]func(*txnsession.PreparedTxn) error{
		"text": func(p *txnsession.PreparedTxn) (err error) {
			*p, err = txnsession.ParsePreparedTxn(none.String())
			return err
		},
		"KIP-939": func(p *txnsession.PreparedTxn) (err error) {
			*p, err = txnsession.ParsePreparedState("id", none.PreparedState())
			return err
		},
		"JSON": func(p *txnsession.PreparedTxn) error {
			text, err := json.Marshal(none)
			require.NoError(t, err)
			return json.Unmarshal(text, p)
		},
		"NULL": func(p *txnsession.PreparedTxn) error { return p.Scan(nil) },
		"column": func(p *txnsession.PreparedTxn) error {
			v, err := none.Value()
			require.NoError(t, err)
			return p.Scan(v)
		},
	} {
		got := txnsession.PreparedTxn{TransactionalID: "before"}
		require.NoError(t, read(&got), name)
		require.Equal(t, none, got, name)
	}
	require.Equal(t, "ktxn1:0:0:0:0:::", none.String(), "not empty, as a file may be that has lost its content")
	_, err := txnsession.ParsePreparedState("", "")
	require.ErrorIs(t, err, txnsession.ErrEmptyID)
}

func FuzzParsePreparedTxn(f *testing.F) {
	f.Add("ktxn1:4711:3:2:1796048110030::b3V0,ab000000000000000000000000000001,2,99:orders:0")
	f.Add("ktxn1:1:0:0:0:e::a")
	f.Add("ktxn2:1:0:2:0:::AmEAAAAAAAAAAAAAAAAAAAAAAgAAAgCCOROL:a")
	f.Add("4711:3")
	f.Fuzz(func(t *testing.T, s string) {
		if p, err := txnsession.ParsePreparedTxn(s); err == nil {
			back, err := txnsession.ParsePreparedTxn(p.String())
			require.NoError(t, err)
			require.Equal(t, p, back)
		}
		if p, err := txnsession.ParsePreparedState("id", s); err == nil {
			_, err := txnsession.ParsePreparedState("id", p.PreparedState())
			require.NoError(t, err)
		}
	})
}

func TestParseErrorsPointAtWhitespace(t *testing.T) {
	text := txnsession.PreparedTxn{TransactionalID: "orders", ProducerID: 7}.String()
	for _, padding := range []string{" ", "\r\n", "\ufeff"} {
		_, err := txnsession.ParsePreparedTxn(padding + text)
		require.ErrorContains(t, err, "whitespace")
		_, err = txnsession.ParsePreparedState("orders", "7:0"+padding)
		require.ErrorContains(t, err, "whitespace")
	}
}

func TestCommitPointsAtATrailingNewline(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		_, stored := k.prepared("orders", "a")
		read, err := txnsession.ParsePreparedTxn(stored.String() + "\n")
		require.NoError(t, err)
		result := k.committer().Commit(k.Ctx(), []txnsession.PreparedTxn{read})[0]
		require.NotContains(t, result.Outcome.Evidence.Text, "lost")
		read.Witness = txnsession.Witness{} // each search for its marker takes a second
		for _, err := range []error{result.Err, k.resume(read).Commit(k.Ctx()), k.resume(read).Abort(k.Ctx())} {
			require.ErrorContains(t, err, `orders\n", which has leading or trailing whitespace`)
			require.NotContains(t, err.Error(), "lost")
			require.ErrorIs(t, err, txnsession.ErrOutcomeLost)
		}
		require.NoError(t, k.resume(stored).Commit(k.Ctx()))
		require.Equal(t, []string{"a"}, k.committed())
	})
}

// phaseOne and phaseTwo make the calls that docs/kips.md describes for KIP-1310's example 4.5.
func phaseOne(ctx context.Context, session *txnsession.Session) (saved string, err error) {
	prepared, err := session.Prepare(ctx)
	if err != nil {
		return "", err
	}
	return prepared.String(), nil // store this with the decision to commit
}

func phaseTwo(ctx context.Context, nc *netclient.Client, saved string) error {
	prepared, err := txnsession.ParsePreparedTxn(saved)
	if err != nil {
		return err
	}
	session, err := txnsession.ResumePrepared(nc, prepared)
	if err != nil {
		return err
	}
	defer session.Close(ctx)
	return session.Commit(ctx)
}

func TestKIPSecondPhaseNeedsOnlyTheSavedText(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		writer := e.Initialized("writer")
		e.Begin(writer, "a")
		saved, err := phaseOne(t.Context(), writer)
		require.NoError(t, err)
		require.NoError(t, writer.Close(t.Context()))
		e.RequireOpen("writer")

		require.NoError(t, phaseTwo(t.Context(), e.Client, saved))
		e.RequireCommitted("orders", "a")
	})
}

// docs/two-phase-commit.md advises skipping empty batches.
func TestOnlyTransactionsWithRecordsHaveAUniqueText(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		session := e.Initialized("writer")
		prepareAndCommit := func() string {
			e.Begin(session, bubble.IfFollowed(isFollowed, []string{"tea"}, nil)...)
			saved, err := session.Prepare(t.Context())
			require.NoError(t, err)
			require.NoError(t, session.Commit(t.Context()))
			return saved.String()
		}
		first := prepareAndCommit()
		require.Equal(t, isFollowed, first != prepareAndCommit())
	})
}

package changelog

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/loop/store"
)

func TestAMemberNoticesThatItsOwnClockWasAhead(t *testing.T) {
	s := store.New(time.Minute, nil)
	table := &Table{partitions: map[int32]*partition{0: {restore: &restore{store: s}}}}
	refresh := func(at time.Time) error {
		txn := store.NewTxn(nil, nil, store.At(at))
		txn.Change(s)
		txn.Commit()
		return table.checkClock()
	}
	require.NoError(t, refresh(time.Now()))
	require.ErrorIs(t, refresh(time.Now().Add(time.Hour)), ErrMismatch)
}

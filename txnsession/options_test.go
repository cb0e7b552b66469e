package txnsession_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

func TestOptionsAreChecked(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		for name, opts := range map[string][]txnsession.Opt{
			"2PC and session timeout":     {txnsession.TwoPhaseCommit(), txnsession.TransactionSessionTimeout(time.Second)},
			"2PC and transaction timeout": {txnsession.TwoPhaseCommit(), txnsession.TransactionTimeout(time.Minute)},
			"negative":                    {txnsession.TransactionTimeout(-1)},
			"zero":                        {txnsession.TransactionTimeout(0)},
			"below a millisecond":         {txnsession.TransactionTimeout(time.Microsecond)},
			"over 31 bits":                {txnsession.TransactionSessionTimeout(1e6 * time.Hour)},
			"nil":                         {nil},
		} {
			_, err := txnsession.New(k.nc, "id", opts...)
			require.Error(t, err, name)
			require.True(t, txnsession.NeverSent(err), name)
			_, err = txnsession.NewCommitter(k.nc, txnsession.SessionOpts(opts...))
			require.Error(t, err, name)
		}
		for _, opt := range []txnsession.CommitterOpt{nil, txnsession.MaxInFlight(0)} {
			_, err := txnsession.NewCommitter(k.nc, opt)
			require.Error(t, err)
		}
	})
}

func TestLastOptionWins(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		k.ready("id", txnsession.TransactionTimeout(time.Second), txnsession.TransactionTimeout(7*time.Second))
		req, err := k.initsOf("id")[0].Decode()
		require.NoError(t, err)
		requireTagged(t, 7*time.Second, req.(*kmsg.InitProducerIDRequest).TransactionTimeoutMillis)
	})
}

func TestInvalidIDsAndClients(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		_, err := txnsession.New(k.nc, "")
		require.ErrorIs(t, err, txnsession.ErrEmptyID)
		_, err = txnsession.Resume(k.nc, "", 1, 1)
		require.ErrorIs(t, err, txnsession.ErrEmptyID)
		_, err = txnsession.New(k.nc, strings.Repeat("x", 16383))
		require.Error(t, err)
		_, err = txnsession.Resume(k.nc, "id", -2, 0)
		require.Error(t, err)
		for _, nc := range []*netclient.Client{nil, new(netclient.Client)} {
			_, err := txnsession.New(nc, "id")
			require.ErrorContains(t, err, "netclient.New")
			require.True(t, txnsession.NeverSent(err))
			_, err = txnsession.Resume(nc, "id", 1, 1)
			require.ErrorContains(t, err, "netclient.New")
			_, err = txnsession.NewCommitter(nc)
			require.ErrorContains(t, err, "netclient.New")
		}
	})
}

// The states of the exported type and of the table have the same numbers.
func TestStatesAreThoseOfTheTable(t *testing.T) {
	states := []txnsession.State{
		txnsession.StateUninitialized, txnsession.StateInitializing, txnsession.StateReady, txnsession.StateInTransaction,
		txnsession.StatePrepared, txnsession.StateCommitting, txnsession.StateAborting, txnsession.StateAbortableError,
		txnsession.StateFatalError, txnsession.StateClosed,
	}
	require.Len(t, statemachine.States(), len(states))
	for i, s := range states {
		require.Equal(t, statemachine.State(i), statemachine.State(s))
		require.Equal(t, statemachine.State(i).String(), s.String())
	}
}

package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// Another client commits or aborts a prepared transaction, with a TV2 EndTxn (v5, which bumps
// the epoch) or an older one (v4, which does not). The writer and a late committer then call
// Commit or Abort too. The same call as the other client's succeeds, the opposite one reports
// what happened, and the writer continues.
func TestEndedElsewhere(t *testing.T) {
	t.Parallel()
	both(t, 1, func(k *kit) {
		k.Needs(kafkatest.TV2)
		t := k.T
		nc := k.Client()
		var want []string
		for _, version := range []int16{4, 5} {
			for _, committed := range []bool{true, false} {
				for _, commit := range []bool{true, false} {
					for _, late := range []bool{true, false} {
						name := fmt.Sprintf("v%d committed=%t, commit=%t late=%t", version, committed, commit, late)
						s := k.ready(nc)
						p := k.producer(s)
						k.open(s, p, name)
						txn, err := s.Prepare(k.Ctx())
						require.NoError(t, err, name)
						require.NoError(t, k.endAs(version, txn, committed), name)
						if committed {
							want = append(want, name)
						}
						if late {
							requireEnd(t, k.resume(nc, txn), committed, commit, name)
						}
						requireEnd(t, s, committed, commit, name)
						if s.State() == txnsession.StateAbortableError {
							require.NoError(t, s.Abort(k.Ctx()), name)
						}
						k.open(s, p, "next of "+name)
						require.NoError(t, s.Commit(k.Ctx()), name)
						want = append(want, "next of "+name)
					}
				}
			}
		}
		require.Equal(t, want, testkit.Values(k.Committed()))
	})
}

// resume resumes a transaction by its identity alone, but on the embedded cluster with the
// witness: the coordinator there forgets how a transaction ended.
func (k *kit) resume(nc *netclient.Client, txn txnsession.PreparedTxn) *txnsession.Session {
	k.Helper()
	s, err := txnsession.ResumePrepared(nc, txn)
	if k.Kafka != nil {
		s, err = txnsession.Resume(nc, txn.TransactionalID, txn.ProducerID, txn.ProducerEpoch)
	}
	require.NoError(k, err)
	return s
}

// requireEnd calls Commit or Abort for a transaction that is committed or aborted already.
func requireEnd(t *testing.T, s *txnsession.Session, committed, commit bool, name string) {
	t.Helper()
	call := s.Abort
	if commit {
		call = s.Commit
	}
	err := call(t.Context())
	switch {
	case committed == commit:
		require.NoError(t, err, name)
	case commit:
		require.True(t, txnsession.IsNotCommitted(err), "%s: %v", name, err)
	default:
		require.Error(t, err, name)
		require.False(t, txnsession.IsNotCommitted(err), "%s: %v", name, err)
		require.False(t, txnsession.IsOutcomeUnknown(err), "%s: %v", name, err)
	}
	out, err := s.Outcome(t.Context())
	require.NoError(t, err, name)
	verdict := txnsession.Aborted
	if committed {
		verdict = txnsession.Committed
	}
	require.Equal(t, verdict, out.Verdict, "%s: %s", name, out.Evidence.Text)
}

// endAs commits or aborts a transaction with a version of EndTxn.
func (k *kit) endAs(version int16, txn txnsession.PreparedTxn, commit bool) error {
	age := kversion.Stable()
	age.SetMaxKeyVersion(int16(kmsg.EndTxn), version)
	cl := k.Kgo(kgo.MaxVersions(age))
	req := kmsg.NewPtrEndTxnRequest()
	req.TransactionalID, req.ProducerID, req.ProducerEpoch, req.Commit = txn.TransactionalID, txn.ProducerID, txn.ProducerEpoch, commit
	for ctx := k.Ctx(); ; {
		resp, err := req.RequestWith(ctx, cl)
		if err != nil {
			return err
		}
		err = kerr.ErrorForCode(resp.ErrorCode)
		if !errors.Is(err, kerr.ConcurrentTransactions) || ctx.Err() != nil {
			return errors.Join(err, context.Cause(ctx))
		}
	}
}

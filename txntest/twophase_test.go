package txntest_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/ktxn/ktxn/internal/testkit/child"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// childMain is the main function of another process: it does args[0] in a session on the
// cluster at args[1].
func childMain(args []string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	nc, err := netclient.New(kgo.SeedBrokers(strings.Split(args[1], ",")...))
	if err != nil {
		return err
	}
	s, err := txnsession.New(nc, "id", txnsession.TwoPhaseCommit())
	if err != nil {
		return err
	}
	switch args[0] {
	case "prepare": // and die
		p, err := producer.New(s, kgo.DefaultProduceTopic("t"))
		if err != nil {
			return err
		}
		if err := s.Initialize(ctx); err != nil {
			return err
		}
		if err := s.Begin(ctx); err != nil {
			return err
		}
		p.Produce(ctx, kgo.StringRecord(args[2]), nil)
		prepared, err := s.Prepare(ctx)
		if err != nil {
			return err
		}
		fmt.Fprint(os.Stdout, prepared)
		child.Die()
	case "complete":
		stored, err := txnsession.ParsePreparedTxn(args[2])
		if err != nil {
			return err
		}
		if err := s.InitializeKeepPrepared(ctx); err != nil {
			return err
		}
		v, err := s.Complete(ctx, stored)
		if err != nil {
			return err
		}
		fmt.Fprint(os.Stdout, v)
	}
	return nil
}

// preparedByAnother has another process prepare a record and die.
func preparedByAnother(t *testing.T, c *txntest.Cluster, value string) txnsession.PreparedTxn {
	t.Helper()
	var out bytes.Buffer
	killed, err := child.Run(ctxOf(t), &out, "prepare", strings.Join(c.ListenAddrs(), ","), value)
	require.NoError(t, err)
	require.True(t, killed)
	p, err := txnsession.ParsePreparedTxn(out.String())
	require.NoError(t, err, out.String())
	return p
}

// recovering returns a session of this process for the same ID.
func recovering(t *testing.T, c *txntest.Cluster) *txnsession.Session {
	t.Helper()
	nc, err := c.NewClient()
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	s, err := txnsession.New(nc, "id", txnsession.TwoPhaseCommit())
	require.NoError(t, err)
	return s
}

// commitsAnother asserts that the session can commit another transaction.
func commitsAnother(t *testing.T, s *txnsession.Session, value string) {
	t.Helper()
	p, err := producer.New(s, kgo.DefaultProduceTopic("t"))
	require.NoError(t, err)
	require.NoError(t, s.Begin(ctxOf(t)))
	p.Produce(ctxOf(t), kgo.StringRecord(value), nil)
	require.NoError(t, s.Commit(ctxOf(t)))
	require.NoError(t, p.Close(ctxOf(t)))
	require.NoError(t, s.Close(ctxOf(t)))
}

func twoPhaseClusters(t *testing.T, run func(t *testing.T, c *txntest.Cluster)) {
	t.Helper()
	for _, v := range []int16{2, 0} {
		t.Run(fmt.Sprint("transaction.version ", v), func(t *testing.T) {
			run(t, txntest.NewCluster(t, txntest.SeedTopics(1, "t"), txntest.KIP939(), txntest.TransactionVersion(v)))
		})
	}
}

// One process prepares a transaction and dies, and another one completes it.
func TestAnotherProcessCompletes(t *testing.T) {
	t.Parallel()
	twoPhaseClusters(t, func(t *testing.T, c *txntest.Cluster) {
		t.Run("ongoing is the stored one", func(t *testing.T) {
			stored := preparedByAnother(t, c, "same")
			c.Advance(24 * time.Hour) // a prepared transaction waits forever
			s := recovering(t, c)
			require.NoError(t, s.InitializeKeepPrepared(ctxOf(t)))
			require.Equal(t, txnsession.StatePrepared, s.State())
			ends := c.Requests(endTxnKey)
			for range 2 { // Complete called twice
				v, err := s.Complete(ctxOf(t), stored)
				require.NoError(t, err)
				require.Equal(t, txnsession.Committed, v)
				require.Equal(t, txnsession.StateReady, s.State())
			}
			require.Equal(t, []string{"same"}, committed(t, c))
			commitsAnother(t, s, "next")
			require.Greater(t, c.Requests(endTxnKey), ends)
		})
		t.Run("ongoing is another", func(t *testing.T) {
			stored := preparedByAnother(t, c, "stored, and aborted by a later owner")
			later := preparedByAnother(t, c, "later")
			require.NotEqual(t, stored.PreparedState(), later.PreparedState())
			s := recovering(t, c)
			require.NoError(t, s.InitializeKeepPrepared(ctxOf(t)))
			_, err := s.Complete(ctxOf(t), stored)
			require.NoError(t, err, "it aborts the other transaction")
			_, err = s.Complete(ctxOf(t), stored)
			require.True(t, txnsession.IsNotCommitted(err), "%v", err)
			require.Equal(t, txnsession.StateReady, s.State())
			require.Equal(t, []string{"same", "next"}, committed(t, c))
			commitsAnother(t, s, "next 2")
		})
		t.Run("nothing is ongoing", func(t *testing.T) {
			stored := preparedByAnother(t, c, "committed before")
			committer, err := c.NewClient()
			require.NoError(t, err)
			defer committer.Close()
			resumed, err := txnsession.ResumePrepared(committer, stored)
			require.NoError(t, err)
			require.NoError(t, resumed.Commit(ctxOf(t)))
			s := recovering(t, c)
			require.NoError(t, s.InitializeKeepPrepared(ctxOf(t)))
			require.Equal(t, txnsession.StateReady, s.State())
			ends := c.Requests(endTxnKey)
			for range 2 {
				_, err = s.Complete(ctxOf(t), stored)
				require.NoError(t, err)
			}
			require.Equal(t, ends, c.Requests(endTxnKey), "zero EndTxn")
			require.Equal(t, []string{"same", "next", "next 2", "committed before"}, committed(t, c))
			commitsAnother(t, s, "next 3")
		})
	})
}

// The process dies before its EndTxn response arrives. A third process
// completes the transaction, whether or not the EndTxn was applied.
func TestCompletingProcessIsKilled(t *testing.T) {
	t.Parallel()
	for _, applied := range []bool{true, false} {
		t.Run(fmt.Sprint("applied ", applied), func(t *testing.T) {
			twoPhaseClusters(t, func(t *testing.T, c *txntest.Cluster) {
				stored := preparedByAnother(t, c, "x")
				fault := txntest.Fault{Key: endTxnKey, Node: -1, Times: -1, Action: txntest.CutBefore}
				if applied {
					fault = txntest.Fault{Key: endTxnKey, Node: -1, Times: -1, Action: txntest.Delay} // until Remove
				}
				inj := c.Inject(fault)
				ctx, kill := context.WithCancel(ctxOf(t))
				defer kill()
				done := make(chan error, 1)
				go func() {
					_, err := child.Run(ctx, new(bytes.Buffer), "complete", strings.Join(c.ListenAddrs(), ","), stored.String())
					done <- err
				}()
				require.Eventually(t, func() bool {
					return inj.Hits() > 0 && (!applied || len(committed(t, c)) == 1)
				}, time.Minute, time.Millisecond, "the other process sends its EndTxn")
				kill()
				require.ErrorIs(t, <-done, context.Canceled)
				awaitDisconnects(t, c) // or the dead process's last EndTxn may still be in flight
				inj.Remove()

				s := recovering(t, c)
				require.NoError(t, s.InitializeKeepPrepared(ctxOf(t)))
				want := txnsession.StatePrepared
				if applied {
					want = txnsession.StateReady
				}
				require.Equal(t, want, s.State())
				v, err := s.Complete(ctxOf(t), stored)
				require.NoError(t, err)
				if !applied {
					require.Equal(t, txnsession.Committed, v)
				}
				require.Equal(t, []string{"x"}, committed(t, c))
				commitsAnother(t, s, "y")
			})
		})
	}
}

func TestCompleteAfterALostResponse(t *testing.T) {
	t.Parallel()
	twoPhaseClusters(t, func(t *testing.T, c *txntest.Cluster) {
		stored := preparedByAnother(t, c, "x")
		s := recovering(t, c)
		require.NoError(t, s.InitializeKeepPrepared(ctxOf(t)))
		inj := c.Inject(txntest.Fault{Key: endTxnKey, Node: -1, Action: txntest.CutAfter})
		v, err := s.Complete(ctxOf(t), stored)
		require.NoError(t, err)
		require.Equal(t, txnsession.Committed, v)
		require.Equal(t, 1, inj.Hits())
		require.Equal(t, []string{"x"}, committed(t, c))
		commitsAnother(t, s, "y")
	})
}

// If the cluster or one of its nodes lacks KIP-939, no request is sent that
// could abort the transaction, and it can still be resumed.
func TestPreparedTransactionWithoutKIP939(t *testing.T) {
	t.Parallel()
	for name, opts := range map[string][]txntest.Opt{
		"cluster": nil,
		"v7 only": {txntest.KIP1309()},
		"a node":  {txntest.KIP939(), txntest.OldNode(2)},
	} {
		t.Run(name, func(t *testing.T) {
			c := txntest.NewCluster(t, append(opts, txntest.SeedTopics(1, "t"))...)
			nc, err := c.NewClient()
			require.NoError(t, err)
			defer nc.Close()
			s, err := txnsession.New(nc, "id")
			require.NoError(t, err)
			p, err := producer.New(s, kgo.DefaultProduceTopic("t"))
			require.NoError(t, err)
			require.NoError(t, s.Initialize(ctxOf(t)))
			require.NoError(t, s.Begin(ctxOf(t)))
			p.Produce(ctxOf(t), kgo.StringRecord("x"), nil)
			stored, err := s.Prepare(ctxOf(t))
			require.NoError(t, err)

			inits := c.Requests(int16(kmsg.InitProducerID))
			other, err := txnsession.New(nc, "id")
			require.NoError(t, err)
			err = other.InitializeKeepPrepared(ctxOf(t))
			require.ErrorIs(t, err, txnsession.ErrTwoPhaseCommitUnsupported)
			require.True(t, txnsession.NeverSent(err), err)
			require.Equal(t, inits, c.Requests(int16(kmsg.InitProducerID)))

			resumed, err := txnsession.ResumePrepared(nc, stored)
			require.NoError(t, err)
			v, err := resumed.Complete(ctxOf(t), stored)
			require.NoError(t, err)
			require.Equal(t, txnsession.Committed, v)
			require.Equal(t, []string{"x"}, committed(t, c))
			require.NoError(t, s.Close(ctxOf(t)))
		})
	}
}

// Once TWO_PHASE_COMMIT is granted, the same session can continue. A missing
// ACL on a group or topic only requires aborting the transaction.
func TestTwoPhaseCommitWithMissingACLs(t *testing.T) {
	t.Parallel()
	grant := func(what kmsg.ACLResourceType, name string, op kmsg.ACLOperation) kfake.ACL {
		return kfake.ACL{Resource: what, Name: name, Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: op, Allow: true}
	}
	c := txntest.NewCluster(t, txntest.SeedTopics(1, "t", "secret"), txntest.KIP939(), txntest.Superuser("PLAIN", "admin", "secret"),
		txntest.KfakeOpts(kfake.EnableACLs(), kfake.User("SCRAM-SHA-256", "u", "p",
			grant(kmsg.ACLResourceTypeTransactionalId, "id", kmsg.ACLOperationWrite),
			grant(kmsg.ACLResourceTypeTopic, "t", kmsg.ACLOperationAll))))
	nc, err := netclient.New(userOpts(c, scram.Auth{User: "u", Pass: "p"}.AsSha256Mechanism())...)
	require.NoError(t, err)
	defer nc.Close()
	s, err := txnsession.New(nc, "id", txnsession.TwoPhaseCommit())
	require.NoError(t, err)
	err = s.Initialize(ctxOf(t))
	require.ErrorIs(t, err, kerr.TransactionalIDAuthorizationFailed)
	require.ErrorContains(t, err, "TWO_PHASE_COMMIT")
	require.ErrorContains(t, err, "transaction.two.phase.commit.enable")
	require.False(t, txnsession.IsFatal(err), err)

	adm := kadm.NewClient(kgoClient(t, c))
	acl := kadm.NewACLs().TransactionalIDs("id").Allow("User:u").AllowHosts().Operations(kadm.ACLOperation(15)).ResourcePatternType(kadm.ACLPatternLiteral)
	made, err := adm.CreateACLs(ctxOf(t), acl)
	require.NoError(t, err)
	require.NoError(t, made[0].Err)
	require.NoError(t, s.Initialize(ctxOf(t)))

	p, err := producer.New(s)
	require.NoError(t, err)
	require.NoError(t, s.Begin(ctxOf(t)))
	err = s.SendOffsets(ctxOf(t), map[string]map[int32]kgo.EpochOffset{"t": {0: {Offset: 1}}}, txnsession.Unfenced("g"))
	require.ErrorIs(t, err, kerr.GroupAuthorizationFailed)
	require.Equal(t, txnsession.StateAbortableError, s.State())
	require.NoError(t, s.Abort(ctxOf(t)))
	require.NoError(t, s.Begin(ctxOf(t)))
	require.ErrorIs(t, p.ProduceSync(ctxOf(t), &kgo.Record{Topic: "secret"}).FirstErr(), kerr.TopicAuthorizationFailed)
	require.NoError(t, s.Abort(ctxOf(t)))
	require.NoError(t, s.Begin(ctxOf(t)))
	require.NoError(t, p.ProduceSync(ctxOf(t), &kgo.Record{Topic: "t", Value: []byte("x")}).FirstErr())
	require.NoError(t, s.Commit(ctxOf(t)))
	require.Equal(t, []string{"x"}, committed(t, c))
	require.NoError(t, p.Close(ctxOf(t)))
	require.NoError(t, s.Close(ctxOf(t)))
}

package doctest_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestSavedTransactionIsCommittedBeforeItsIDIsInitialized(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		saved, err := prepareRecords(t.Context(), e.nc, "writer", []*kgo.Record{orderRecord("tea")})
		require.NoError(t, err)
		if isFollowed {
			require.NoError(t, resume(t.Context(), e.nc, saved))
		}
		_, err = prepareRecords(t.Context(), e.nc, "writer", []*kgo.Record{orderRecord("cake")})
		require.NoError(t, err)
		require.Equal(t, !isFollowed, txnsession.IsNotCommitted(resume(t.Context(), e.nc, saved)))
		e.requireOrders(ifFollowed(isFollowed, "tea", ""))
	})
}

func TestTimeoutAboveTheRecoveryTimeKeepsASavedTransaction(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		saved := e.crashAfterPrepare("tea", ifFollowed(isFollowed, []txnsession.Opt{txnsession.TransactionTimeout(10 * time.Minute)}, nil)...)
		e.cluster.Advance(5 * time.Minute)
		require.Equal(t, !isFollowed, txnsession.IsNotCommitted(resume(t.Context(), e.nc, saved)))
		e.requireOrders(ifFollowed(isFollowed, "tea", ""))
	})
}

func TestBatchesStayInOrderOnlyIfEachIsDoneBeforeTheNext(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		db := newBatchTable()
		db.due = []string{"a", "b"}
		pool := e.writer(db, "writer")
		writeNext := func() {
			if isFollowed && len(db.pending) > 0 || len(db.due) == 0 {
				return
			}
			require.NoError(t, e.prepare(pool, db, slices.Min(db.due)))
		}
		for range 2 { // the committer is down, and only the first batch times out
			writeNext()
			e.cluster.Advance(6 * time.Minute)
		}
		for range 3 {
			require.NoError(t, commitStored(t.Context(), e.nc, db))
			writeNext()
		}
		e.requireOrders(ifFollowed(isFollowed, "a b", "b a"))
	})
}

func TestRetiredWritersSavedBatchIsCommittedAndTheOtherAborted(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		db := new(textStore)
		pool := e.writer(db, "retired")
		require.NoError(t, e.prepare(pool, new(textStore), "unsaved"))
		require.NoError(t, e.prepare(pool, db, "saved"))
		require.NoError(t, pool.Close(t.Context()))
		if isFollowed {
			require.NoError(t, e.writer(db, "retired").Close(t.Context()))
		}
		require.NoError(t, commitStored(t.Context(), e.nc, db))
		e.requireOrders(ifFollowed(isFollowed, "saved", ""))
	})
}

func TestWriterWithoutAPoolAlsoCommitsOnItsOwnSession(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		session := e.initialized("writer")
		e.begin(session, "tea")
		saved, err := session.Prepare(t.Context())
		require.NoError(t, err)
		require.NoError(t, resume(t.Context(), e.nc, saved))
		if isFollowed {
			require.NoError(t, session.Commit(t.Context()))
		}
		require.Equal(t, isFollowed, session.Begin(t.Context()) == nil)
		e.requireOrders("tea")
	})
}

func TestOnlyTransactionsWithRecordsHaveAUniqueText(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		session := e.initialized("writer")
		prepareAndCommit := func() string {
			e.begin(session, ifFollowed(isFollowed, []string{"tea"}, nil)...)
			saved, err := session.Prepare(t.Context())
			require.NoError(t, err)
			require.NoError(t, session.Commit(t.Context()))
			return saved.String()
		}
		first := prepareAndCommit()
		require.Equal(t, isFollowed, first != prepareAndCommit())
	})
}

func TestIdentityThatIsReadWithoutPrepareCommitsAPart(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		session := e.initialized("writer")
		p := e.begin(session, "tea")
		p.Produce(t.Context(), &kgo.Record{Value: make([]byte, 2<<20)}, nil)
		var err error
		if isFollowed {
			_, err = session.Prepare(t.Context())
		} else {
			err = p.Flush(t.Context())
		}
		if err == nil {
			require.NoError(t, resumeFromEpoch(t.Context(), e.nc, "writer", session.ProducerID(), session.ProducerEpoch()))
		}
		e.requireOrders(ifFollowed(isFollowed, "", "tea"))
	})
}

func TestResumeCommitsTheLaterTransactionOfAnOlderClientThatStillRuns(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		ctx := e.timeout(time.Minute)
		older, err := kgo.NewClient(append(e.cluster.Opts(), kgo.TransactionalID("flink"), kgo.MaxVersions(kversion.V3_9_0()))...)
		require.NoError(t, err)
		defer older.Close()
		require.NoError(t, older.BeginTransaction())
		require.NoError(t, older.ProduceSync(ctx, orderRecord("saved")).FirstErr())
		producerID, epoch, err := older.ProducerID(ctx)
		require.NoError(t, err)
		if !isFollowed {
			require.NoError(t, older.EndTransaction(ctx, kgo.TryCommit))
			require.NoError(t, older.BeginTransaction())
			require.NoError(t, older.ProduceSync(ctx, orderRecord("unfinished")).FirstErr())
		}
		require.NoError(t, resumeFromEpoch(ctx, e.nc, "flink", producerID, epoch))
		e.requireOrders(ifFollowed(isFollowed, "saved", "saved unfinished"))
	})
}

func TestAbortedLeftoverOfARunningWriterTearsItsTransactionBeforeTV2(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		session := e.initialized("sink-7-0")
		p := e.begin(session, "tea")
		if isFollowed {
			e.initialized("sink-7-0")
		}
		committer, err := txnsession.NewCommitter(e.nc)
		require.NoError(t, err)
		require.NoError(t, cleanUp(t.Context(), committer))
		p.Produce(t.Context(), &kgo.Record{Topic: "payments", Value: []byte("250")}, nil)
		require.Equal(t, !isFollowed, session.Commit(t.Context()) == nil)
		e.requireOrders("")
		e.requireCommitted("payments", ifFollowed(isFollowed, nil, []string{"250"})...)
	}, txntest.TransactionVersion(0))
}

func TestRecoveryBesideARunningWriterLosesItsRecords(t *testing.T) {
	withShop(t, func(t *testing.T, s *shop) {
		s.begin(s.session, "second")
		saved, err := s.session.Prepare(t.Context())
		require.NoError(t, err)
		require.NoError(t, recoverBoth(t.Context(), s.db, s.newSession("shop")))

		_, err = s.db.ExecContext(t.Context(), "UPDATE kafka SET prepared = $1", saved) // the first writer decides to commit
		require.NoError(t, err)
		require.Error(t, s.session.Commit(t.Context()))
		s.requireOrders("first")
	})
}

// Recovery finds that the saved transaction has timed out. The process repeats its records, and is killed after that commit.
func TestRecordsOfATimedOutTransactionAreRepeatedOnce(t *testing.T) {
	for name, isFollowed := range map[string]bool{"replaced before the commit": true, "not replaced yet": false} {
		t.Run(name, func(t *testing.T) {
			withShop(t, func(t *testing.T, s *shop) {
				s.fake.failAt = "COMMIT response"
				require.ErrorIs(t, s.order(t.Context(), "second"), errNeedsRecovery)
				s.cluster.Advance(2 * time.Minute)
				for range 2 {
					err := s.restart()
					if err == nil {
						break
					}
					require.True(t, txnsession.IsNotCommitted(err), "%v", err)
					s.repeat(t.Context(), "second", isFollowed)
				}
				s.requireOrders(ifFollowed(isFollowed, "first second", "first second second")) //nolint:dupword // the duplicate is the harm
			})
		})
	}
}

func (s *shop) repeat(ctx context.Context, order string, replacesStored bool) {
	require.NoError(s.t, s.session.Initialize(ctx))
	s.begin(s.session, order)
	prepared, err := s.session.Prepare(ctx)
	require.NoError(s.t, err)
	if replacesStored {
		_, err = s.db.ExecContext(ctx, "UPDATE kafka SET prepared = $1", prepared)
		require.NoError(s.t, err)
	}
	require.NoError(s.t, s.session.Commit(ctx))
}

func TestClearedValueLetsAWriterRecoverAfterRetention(t *testing.T) {
	for name, isCleared := range map[string]bool{"cleared": true, "kept": false} {
		t.Run(name, func(t *testing.T) {
			withShop(t, func(t *testing.T, s *shop) {
				if isCleared {
					_, err := s.db.ExecContext(t.Context(), "UPDATE kafka SET prepared = NULL")
					require.NoError(t, err)
				}
				s.initialized("shop") // the coordinator forgets the outcome, as it does when the ID expires
				var start kadm.Offsets
				start.AddOffset("orders", 0, 2, -1) // after the record and its marker
				deleted, err := kadm.NewClient(s.nc.KgoClient()).DeleteRecords(t.Context(), start)
				require.NoError(t, err)
				require.NoError(t, deleted.Error())
				require.ErrorIs(t, s.restart(), ifFollowed(isCleared, nil, txnsession.ErrOutcomeLost))
			})
		})
	}
}

func TestBatchWhoseOutcomeIsLostIsNotWrittenAgain(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		saved := e.crashAfterPrepare("tea")
		require.NoError(t, resume(t.Context(), e.nc, saved))
		e.initialized("tea")
		saved.Witness = txnsession.Witness{} // as after retention has deleted it
		db := newBatchTable()
		db.due = nil
		require.NoError(t, db.Save(t.Context(), "tea", saved))

		require.ErrorIs(t, commitStored(t.Context(), e.nc, db), txnsession.ErrOutcomeLost)
		require.Len(t, db.pending, 1)
		e.requireOrders("tea") // the check of the output
		require.NoError(t, db.Finish(t.Context(), saved, isFollowed))
		require.NoError(t, db.writeAndCommit(e.timeout(10*time.Second), e.nc))
		e.requireOrders(ifFollowed(isFollowed, "tea", "tea tea")) //nolint:dupword // the duplicate is the harm
	})
}

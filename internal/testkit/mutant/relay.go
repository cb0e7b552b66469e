package mutant

// NoReceipts names the mutant whose recovery deletes no rows. It is an ordinary transactional relay, which
// delivers at least once.
const NoReceipts = "relay/resends-rows-that-a-receipt-lists"

// relayMutant breaks one rule of the outbox's relay. The test is one of package relaytest's.
func relayMutant(name, test string, edits ...Edit) Mutant {
	return Mutant{Name: name, Edits: edits, Package: "e2e/databases/relaytest", Test: test}
}

// The rules are numbered as in outbox/relay.go.
func init() {
	const (
		crash       = "^TestCrashAtAnyStep/sqlite/TV2/"
		freeze      = "^TestFreezeAtAnyStep/sqlite/TV2/"
		noEffect    = "^TestWriteWithoutEffectStopsTheRelayUntilItWorks$/"
		late        = "^TestRowsThatCommitBelowTheFloorAreNotOvertaken$/"
		plans       = "^TestPollDoesNotReadWhatElseIsInTheTable$/missing"
		strict      = "^TestRelayFailsNoSerializableTransaction$"
		restore     = "^TestRestoredDatabaseSendsOnlyItsNewRows$/"
		noReadAhead = "^TestNothingIsReadAheadUnlessThatHelps$/"
		sifted      = "^TestBatchCommitsWithoutItsRejectedRows$/TV2"
		receipt     = "^TestReceiptIsNeverSiftedOut$"

		batch, deletion, recovery, rows = "outbox/batch.go", "outbox/delete.go", "outbox/recover.go", "outbox/rows.go"
		ahead, gapCheck, growth         = "outbox/ahead.go", "outbox/gapcheck.go", "outbox/growth.go"
		review, store, writers          = "outbox/review.go", "outbox/store.go", "outbox/writers.go"
		sender, state, worker           = "outbox/sender.go", "outbox/state.go", "outbox/worker.go"
		rejected, sieve                 = "outbox/rejected.go", "internal/txn/writer/skiprejected.go"

		boxtest, plantest = "e2e/databases/boxtest", "e2e/databases/plantest"
	)
	register(
		// The receipts, on which all rules build.
		relayMutant(NoReceipts, crash+"before_delete",
			Edit{recovery, "s.delete(ctx, sequence.rows, sequence.at)", "s.delete(ctx, nil, sequence.at)"}),

		// Rule 1: select the lowest IDs, and never give up on an ID without proof.
		relayMutant("relay/never-checks-id-gaps-for-rows-that-commit-late", late+"narrow/mariadb",
			Edit{gapCheck, "len(ids)+len(ranges) == 0", "true"}),
		relayMutant("relay/ignores-a-late-row-found-in-a-range-of-ids", late+"joined/mariadb", Edit{gapCheck, "if hasRow {", "if false {"}),
		relayMutant("relay/finds-a-put-back-row-again-and-again-without-releasing-it", "^TestPutBackAmongGapsTakesFewPolls$",
			Edit{gapCheck, "hasRow && g.isJoined", "false"}),
		relayMutant("relay/closes-id-gaps-while-their-writers-are-open", late+"narrow/postgres", Edit{writers, "'RowExclusiveLock'", "''"}),
		relayMutant("relay/closes-id-gaps-although-the-sequence-has-a-cache", "^TestSequenceWithACacheProvesNothing$",
			Edit{writers, "seqcache = 1", "true"}),
		relayMutant("relay/never-closes-id-gaps", plans, Edit{writers, "return w.top", "return 0"}).in(plantest),
		relayMutant("relay/rereads-only-the-last-held-row-after-a-put-back", "^TestRowsBehindAFailedOneAreNotOvertaken$/put_back/sqlite",
			Edit{review, "s.floor.rewind(rows)\n\t\t\ts.reviewedAt", "s.floor.rewind(idRange{rows.last, rows.last})\ns.reviewedAt"}),
		relayMutant("relay/skips-the-first-held-rows-of-a-repaired-topic", "^TestRepairedTopicIsSentInOrder$/sqlite",
			Edit{"outbox/holds.go", "return held.rows, true", "return idRange{min(held.rows.last, 200), held.rows.last}, true"}),
		relayMutant("relay/does-not-start-over-when-a-poll-finds-a-reused-id", "^TestReusedIDsAreSentInOrder$/past/sqlite",
			Edit{"outbox/poll.go", "isStray); i >= 0", "isStray); i < -1"}),
		relayMutant("relay/does-not-start-over-when-the-backlog-count-finds-a-reused-id", "^TestReusedIDsAreSentInOrder$/below/sqlite",
			Edit{review, "firsts != nil", "false"}),

		// Rule 2: commit the rows and their receipt together, and only then delete.
		relayMutant("relay/deletes-rows-before-the-commit", crash+"before_EndTxn_of_rows",
			Edit{batch, "var next progress", "var next progress\n_ = s.store.deleteSent(ctx, idsOf(rows), s.deleteLimit, s.at, s.at)"}),
		relayMutant("relay/commits-the-receipt-after-its-rows", crash+"after_EndTxn_of_rows",
			Edit{sender, "offset, err := s.commit(ctx, &kgo.Record{Key: []byte(at.box), Value: value}, rows)", `
				if _, err := s.commit(ctx, &kgo.Record{Key: []byte(startKey)}, rows); err != nil { return at, err }
				if err := s.session.Begin(ctx); err != nil { return at, err }
				offset, err := s.commit(ctx, &kgo.Record{Key: []byte(at.box), Value: value}, nil)`}),
		relayMutant("relay/commits-a-receipt-for-a-row-that-produce-rejected", "^TestNoReceiptListsARowThatProduceRejected$",
			Edit{"internal/txn/writer/rejected.go", "!w.requiresAllRecords || w.sieve != nil", "true"}).in("outbox"),
		relayMutant("relay/obeys-manual-flushing", "^TestBatchThatExceedsTheBufferIsSentDespiteManualFlushing$",
			Edit{"internal/txn/writer/rejected.go", " && !w.requiresAllRecords", ""}).in("outbox"),

		// Rule 3: to recover, read the receipts up to a start record.
		relayMutant("relay/reads-only-the-receipts-from-before-the-fencing", "^TestCommitJustBeforeTheFenceIsRecovered$",
			Edit{recovery, "start, err := s.start(ctx)", `early, earlyErr := query.TakeSnapshot(ctx, s.tc, s.name)
				start, err := s.start(ctx)
				if earlyErr == nil { start = early.Partitions[0].End }`}),

		// Rule 4: after any error or a new identity, drop the selected rows and recover.
		relayMutant("relay/resends-a-failed-batch-without-recovering", freeze+"after_select",
			Edit{batch, "return s.handleFailure(rows, err)", `s.sender, _ = s.newSender()
				defer s.sender.close()
				_, _ = s.sender.start(ctx, nil)
				return s.sendAndDelete(ctx, rows, false)`}),
		relayMutant("relay/keeps-sending-after-begin-changes-the-identity", "^TestZombieThatBeginReinitializesSendsNothing$",
			Edit{sender, "if s.identity() != s.last {", "if false {"}),

		// Rule 5: delete by ID and nonce.
		relayMutant("relay/deletes-a-new-row-with-a-reused-id-on-postgres", restore+"postgres",
			Edit{deletion, "(id, nonce) IN (SELECT s.id, s.nonce FROM", "id IN (SELECT s.id FROM"}),
		relayMutant("relay/deletes-a-new-row-with-a-reused-id-on-mysql", restore+"mariadb", Edit{deletion, " AND {}.nonce = _sent.nonce", ""}),
		relayMutant("relay/deletes-a-new-row-with-a-reused-id-on-sqlite", restore+"sqlite",
			Edit{
				deletion, "(id, nonce) IN (SELECT json_extract(sent.value, '$[0]'), json_extract(sent.value, '$[1]')",
				"id IN (SELECT json_extract(sent.value, '$[0]')",
			}),

		// Rule 6: advance the state after the deletion, and only from the previous batch.
		relayMutant("relay/advances-the-state-from-any-earlier-batch", "^TestFailoverBetweenTwoDeletionsIsNoticed$/sqlite",
			Edit{deletion, "WHERE box = ? AND batch = ?", "WHERE box = ? AND batch <= ?"}),
		relayMutant("relay/advances-the-state-before-deleting-the-rows", crash+"after_advance",
			Edit{deletion, "if err := s.deleteRows(", "if len(rows) > 0 { _, _ = s.execOn(ctx, conn, advance, advanceArgs...) }\nif err := s.deleteRows("}),

		// Rule 7: select the state's batch along with the rows.
		relayMutant("relay/resends-rows-that-a-failover-brings-back", "^TestRowsThatAFailoverBringsBackAreNotSentAgain$/sqlite",
			Edit{rows, "case batch != at.batch:", "case batch < -1:"}),

		// Rule 8: stop if a receipt is missing and the state is unchanged.
		relayMutant("relay/continues-past-a-missing-receipt", "^TestBackupOlderThanTheReceiptsStopsTheRelay$",
			Edit{recovery, "case r.batch == q.at.batch+1:", "case r.batch > q.at.batch:"}),
		relayMutant("relay/continues-after-the-receipts-topic-is-deleted", "^TestLostReceiptsStopTheRelayUntilReset$/deleted",
			Edit{recovery, "if !sequence.isAnchored {", "if false {"}),
		relayMutant("relay/writes-no-first-receipt-to-reveal-a-deleted-topic", "^TestLostReceiptsStopTheRelayUntilReset$/deleted",
			Edit{recovery, "if s.at.batch == 0 {", "if false {"}),
		relayMutant("relay/reports-lost-receipts-after-it-was-only-frozen", "^TestZombieWithAnOldStateDoesNotReportLostReceipts$",
			Edit{recovery, "readErr != nil || now != stored {", "false && now != stored {"}),

		// Rule 9: reject a name other than the stored one.
		relayMutant("relay/accepts-a-name-other-than-the-stored-one", "^TestOtherNameIsRejectedUntilReset$/sqlite",
			Edit{state, `case st.name != "" && st.name != name:`, "case false:"},
			Edit{state, "AND name IN ('', ?)", "AND ? <> ''"}),

		// Rule 10: hold no lock between statements.
		relayMutant("relay/holds-locks-between-statements", freeze+"after_advance",
			Edit{deletion, "if err := s.deleteRows(", `_, _ = conn.ExecContext(ctx, "BEGIN")
				defer conn.ExecContext(context.Background(), "COMMIT")
				if err := s.deleteRows(`}),

		// Rule 11: take over only when the heartbeat has stood still for a lease.
		relayMutant("relay/never-takes-over-an-expired-lease", crash+"after_select", Edit{worker, "|| hasExpired", "|| hasExpired && false"}),
		relayMutant("relay/takes-over-despite-a-live-heartbeat", "^TestStandbyLeavesAWorkingRelayAlone$",
			Edit{worker, "if st.lease != seen || seenAt.IsZero() {", "if seen = st.lease; seenAt.IsZero() {"}),

		// Rule 12: look topics up, and skip those that are not writable.
		relayMutant("relay/sends-without-looking-topics-up", "^TestMissingTopicHoldsUpOnlyItsRows$/sqlite",
			Edit{"outbox/lookup.go", "if len(due) == 0 {", "if true {"}),
		relayMutant("relay/never-looks-a-writable-topic-up-again", "^TestTopicWithTooFewReplicasIsNotWritten$/after",
			Edit{"outbox/lookup.go", "!ok || at.Before(oldest)", "!ok || at.Equal(oldest)"}),
		relayMutant("relay/releases-a-skipped-topic-that-is-still-unwritable", "^TestManyMissingTopicsAreAllNamedAndLetOthersPass$",
			Edit{review, "return !s.isWritable(topic)", "s.writable[topic] = time.Now(); return false"}),
		relayMutant("relay/backoff-of-a-failing-topic-never-grows", "^TestTopicWhoseWritesTimeOutLetsOthersPass$",
			Edit{"outbox/skipped.go", "failures[topic]++", "failures[topic] = 1"}),
		relayMutant("relay/sends-to-a-topic-with-too-few-in-sync-replicas", "^TestTopicWithTooFewReplicasIsNotWritten$/before",
			Edit{"outbox/lookup.go", "t.FewestInSync < minInSync[name]", "false"}),

		// Rule 13: after a rejection, sift the batches, and hold back the later rows with the rejected row's key.
		relayMutant("relay/does-not-isolate-the-bad-row-after-a-rejection", receipt, Edit{rejected, "s.sizer.aborted()", ""}),
		relayMutant("relay/fails-a-whole-rejected-batch-instead-of-dividing-it", "^TestPoisonRowIsSetAsideAlone$/too_large_for_the_broker",
			Edit{"internal/txn/writer/skiprejected.go", "b.numRecords > 1", "false"}),
		relayMutant("relay/commits-without-its-rejected-receipt", receipt, Edit{sender, "stopSifting() //", "defer stopSifting() //"}),
		relayMutant("relay/sends-a-key-past-its-rejected-row", sifted, Edit{sieve, "next.withoutKey(b.recs[0].r.Key)", "next.withoutKey(nil)"}),
		relayMutant("relay/sends-a-key-past-its-corrupt-row", sifted, Edit{sender, "holdBack(rows)", ""}),
		relayMutant("relay/sends-a-key-past-its-set-aside-row", "^TestKeyWaitsForItsFailedRow$/sqlite",
			Edit{"outbox/holds.go", " || h.byKey[r.keyHash] != nil", ""}),
		relayMutant("relay/sets-aside-two-rows-of-one-key", sifted, Edit{rejected, "holdBack(rows)", ""}),
		relayMutant("relay/sets-a-row-aside-before-the-earlier-ones-are-committed", "^TestRowIsSetAsideOnlyAfterTheEarlierOnesWithItsKeyAreSent$",
			Edit{"outbox/batch.go", "send = s.sender.sift", "send = s.sender.sift\n_ = s.setAsideRejected(ctx, rows)"}),

		// Rule 14: check that a write has had its effect.
		relayMutant("relay/ignores-that-a-delete-had-no-effect", noEffect+"delete/sqlite", Edit{deletion, "slices.Contains(sent, r)", "false"}),
		relayMutant("relay/advances-the-state-although-rows-were-not-deleted", noEffect+"delete/postgres",
			Edit{deletion, "FROM sent) = ?", "FROM sent) <= ?"}),
		relayMutant("relay/ignores-that-setting-a-row-aside-had-no-effect", noEffect+"set_aside/sqlite",
			Edit{"outbox/rejected.go", "len(waiting) > 0", "len(waiting) < 0"}),
		relayMutant("relay/ignores-that-taking-the-lease-had-no-effect", noEffect+"lease/sqlite",
			Edit{state, "len(unchanged) > 0", "len(unchanged) < 0"}),

		// Rule 15: discard a connection that is read-only.
		relayMutant("relay/keeps-a-read-only-connection", "^TestReadOnlyConnectionIsDiscarded$/postgres",
			Edit{store, "sqltext.IsReadOnly(err)", "false"}),
		relayMutant("relay/keeps-a-read-only-connection-with-pgdriver", "^TestReadOnlyConnectionIsDiscardedWithEveryDriver$/^pg$",
			Edit{"internal/sqltext/errors.go", "e.Field('C')", "e.Field('S')"}).in(boxtest),

		// Rule 16: read the table in pages.
		relayMutant("relay/reads-up-to-a-million-rows-per-statement", plans, Edit{"outbox/pages.go", "10_000", "1_000_000"}).in(plantest),
		relayMutant("relay/does-not-divide-a-gap-check-that-times-out", "^TestQueryThatTheDatabaseCancelsIsDivided$/gap",
			Edit{gapCheck, "g.last-g.first < 4*margin", "true"}),
		relayMutant("relay/does-not-divide-a-poll-that-times-out", "^TestQueryThatTheDatabaseCancelsIsDivided$/poll",
			Edit{"outbox/pages.go", "width < 4*margin", "true"}),
		relayMutant("relay/does-not-divide-a-query-that-times-out-with-pgdriver", "^TestQueryThatTimesOutIsSplitWithEveryDriver$/^pg$",
			Edit{"internal/sqltext/errors.go", "e.Field('C')", "e.Field('S')"}).in(boxtest),

		// Rule 17: use READ COMMITTED.
		relayMutant("relay/queries-at-the-default-isolation-level", strict,
			Edit{"outbox/isolation.go", "sql.LevelReadCommitted", "sql.LevelDefault"}),
		relayMutant("relay/writes-at-the-default-isolation-level", strict, Edit{store, "st = asReadCommitted(st)", ""}),

		// Rule 18: when to read ahead, and when to use those rows.
		relayMutant("relay/read-ahead-overtakes-a-row-that-commits-late", "^TestRowsThatWereReadAheadDoNotOvertakeALateOne$/mariadb",
			Edit{ahead, "len(earlier) == 0", "len(earlier) >= 0"}),
		relayMutant("relay/closes-an-id-gap-with-an-outdated-read-ahead", "^TestProofClosesNoGapThatWasReadAhead$",
			Edit{ahead, "a.final != s.floor.final", "false"}),
		relayMutant("relay/never-uses-the-read-ahead", "^TestNextBatchIsReadDuringTheCommit$", Edit{ahead, "len(earlier) == 0", "len(earlier) < 0"}),
		relayMutant("relay/read-ahead-leaves-out-rows-added-during-the-commit", "^TestRowsAddedDuringACommitJoinTheBacklogsLastBatch$",
			Edit{ahead, "if !isEnd {", "if !isEnd || true {"}),
		relayMutant("relay/reads-ahead-during-a-batch-that-leaves-no-room", noReadAhead+"no_room", Edit{ahead, "|| isLarge", "|| isLarge && false"}),
		relayMutant("relay/reads-ahead-during-a-small-batch", noReadAhead+"small_batch", Edit{ahead, "if isSmall", "if isSmall && false"}),
		relayMutant("relay/reads-ahead-without-a-backlog", noReadAhead+"no_backlog", Edit{batch, "if hasMore {", "if len(rows) > 0 {"}),
		relayMutant("relay/reports-a-commit-only-after-the-read-ahead", "^TestSlowReadAheadHidesNoCommit$",
			Edit{batch, "s.skipped.sent(rows)", "awaitAhead()\ns.skipped.sent(rows)"}),
		relayMutant("relay/failed-commit-waits-for-the-read-ahead", "^TestFailedCommitDoesNotWaitForTheReadAhead$",
			Edit{batch, "stopReading()\n\t\tawaitAhead()", "awaitAhead()"}),
		relayMutant("relay/grows-the-batch-although-the-read-ahead-timed-out", "^TestTimeoutOfTheReadAheadShrinksTheBatch$",
			Edit{ahead, "s.sizer.timely < timelyBefore", "timelyBefore < 0"}),

		// Growth during a backlog.
		relayMutant("relay/never-grows-a-batch", "^TestBatchesGrowDuringABacklog$", Edit{growth, "return max(g.usual, rows)", "return g.usual"}),
		relayMutant("relay/grows-batches-without-a-backlog", "^TestBatchesGrowOnlyDuringABacklog$",
			Edit{batch, "time.Since(polledAt), hasMore)", "time.Since(polledAt), true)"}),
		relayMutant("relay/grows-an-explicit-batch-size", "^TestExplicitBatchSizeDoesNotGrow$",
			Edit{"outbox/options.go", "c.batchSize, c.grownBatchSize = rows, rows", "c.batchSize = rows"}),
		relayMutant("relay/grows-slow-batches", "^TestBatchGrowsAsFarAsTimeAndBytesAllow$",
			Edit{growth, "max(took, time.Millisecond)", "time.Millisecond"}).in("outbox"),
		relayMutant("relay/outgrows-the-read-ahead", "^TestGrowthCostsNoRowSizeItsReadAhead$",
			Edit{growth, "if isUsuallyReadAhead {", "if isUsuallyReadAhead && false {"}).in("outbox"),
		relayMutant("relay/grows-again-after-a-failed-batch", "^TestBatchesDoNotGrowAgainAfterTheirReceiptWasTooLarge$",
			Edit{batch, "s.sizer.growth.failed(len(rows))", ""}),
		relayMutant("relay/grows-again-after-a-failed-query", "^TestBatchesDoNotGrowAgainAfterTheirQueryTimedOut$",
			Edit{"outbox/poll.go", "s.sizer.growth.failed(limit)", ""}),
		relayMutant("relay/repeats-the-rejected-deletion-of-a-grown-batch", "^TestGrownBatchWhoseDeletionFailsIsDeletedInParts$",
			Edit{batch, "s.deleteLimit = min(s.deleteLimit, s.cfg.batchSize)", ""}),
		relayMutant("relay/recovery-misses-the-topics-of-a-grown-batch", "^TestRecoveryLooksForTheTopicsOfAGrownBatch$",
			Edit{recovery, "depth := s.cfg.grownBatchSize", "depth := s.cfg.batchSize"}),

		// These break no numbered rule.
		relayMutant("relay/polls-before-the-last-markers-are-written", "^TestSteadyRelayPollsOnceTheLastMarkersAreWritten$",
			Edit{batch, "batchesInARow > 1", "batchesInARow < 0"}),
		relayMutant("relay/waits-for-markers-after-a-single-batch", "^TestRelayDoesNotAskForTheMarkersOfASingleBatch$",
			Edit{batch, "batchesInARow > 1", "batchesInARow > 0"}),
		relayMutant("relay/starts-without-repairing-a-lost-marker-of-its-predecessor", "^TestLostAbortMarkerIsRepairedBeforeTheStartRecord$",
			Edit{sender, "door.Of(s.session).PredecessorWrote(pending)", "door.Of(s.session).PredecessorWrote(nil)"}),
		relayMutant("relay/resends-rows-after-a-restore-to-before-a-reset", "^TestRestoreFromBeforeAResetSendsNothingAgain$",
			Edit{recovery, "q.at.batch > 0 && err == nil", "false"}),
		relayMutant("relay/delete-waits-for-open-writers-on-mariadb", "^TestRowThatCommitsLateIsSent$/mariadb",
			Edit{
				deletion, "`DELETE {} FROM (`+sent+`) AS _sent STRAIGHT_JOIN {} FORCE INDEX (PRIMARY) ON {}.id = _sent.id AND {}.nonce = _sent.nonce`",
				"`DELETE FROM {} WHERE (id, nonce) IN (` + sent + `)`",
			}),
	)
}

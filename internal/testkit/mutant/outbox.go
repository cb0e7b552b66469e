package mutant

// NoReceipts names the mutant whose recovery deletes no rows. It is an ordinary transactional relay, which
// delivers at least once.
const NoReceipts = "no-receipts"

func relayMutant(name, test string, edits ...Edit) Mutant {
	return Mutant{Name: name, Edits: edits, Package: "e2e/databases/relaytest", Test: test}
}

// The numbers are those of the relay's rules in outbox/relay.go.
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

		batch, deletion, recovery, rows = "outbox/batch.go", "outbox/delete.go", "outbox/recover.go", "outbox/rows.go"
		ahead, gapCheck                 = "outbox/ahead.go", "outbox/gapcheck.go"
		review, store, writers          = "outbox/review.go", "outbox/store.go", "outbox/writers.go"
		sender, state, worker           = "outbox/sender.go", "outbox/state.go", "outbox/worker.go"
	)
	register(
		relayMutant(NoReceipts, crash+"before_delete",
			Edit{recovery, "s.delete(ctx, sequence.rows, sequence.at)", "s.delete(ctx, nil, sequence.at)"}),

		relayMutant("relay-01-gaps-unchecked", late+"narrow/mariadb", Edit{gapCheck, "len(ids)+len(ranges) == 0", "true"}),
		relayMutant("relay-01-ranges-unchecked", late+"joined/mariadb", Edit{gapCheck, "if hasRow {", "if false {"}),
		relayMutant("relay-01-gap-finds-held-row", "^TestPutBackAmongGapsTakesFewPolls$", Edit{gapCheck, "hasRow && g.isJoined", "false"}),
		relayMutant("relay-01-no-proof", late+"narrow/postgres", Edit{writers, "'RowExclusiveLock'", "''"}),
		relayMutant("relay-01-cached-sequence", "^TestSequenceWithACacheProvesNothing$", Edit{writers, "seqcache = 1", "true"}),
		relayMutant("relay-01-put-back-stays-below", "^TestRowsBehindAFailedOneAreNotOvertaken$/put_back/sqlite",
			Edit{review, "s.floor.rewind(rows)\n\t\t\ts.reviewedAt", "s.floor.rewind(idRange{rows.last, rows.last})\ns.reviewedAt"}),
		relayMutant("relay-01-repaired-stays-below", "^TestRepairedTopicIsSentInOrder$/sqlite",
			Edit{"outbox/holds.go", "return held.rows, true", "return idRange{min(held.rows.last, 200), held.rows.last}, true"}),
		relayMutant("relay-01-strays-in-margin", "^TestReusedIDsAreSentInOrder$/past/sqlite", Edit{"outbox/poll.go", "isStray); i >= 0", "isStray); i < -1"}),
		relayMutant("relay-01-strays-uncounted", "^TestReusedIDsAreSentInOrder$/below/sqlite", Edit{review, "firsts != nil", "false"}),
		Mutant{Name: "relay-01-gaps-never-close", Package: "e2e/databases/plantest", Test: plans, Edits: []Edit{{writers, "return w.top", "return 0"}}},

		relayMutant("relay-02-delete-before-commit", crash+"before_EndTxn_of_rows",
			Edit{batch, "var next progress", "var next progress\n_ = s.store.deleteSent(ctx, idsOf(rows), s.deleteLimit, s.at, s.at)"}),
		relayMutant("relay-02-receipt-after-commit", crash+"after_EndTxn_of_rows",
			Edit{sender, "offset, err := s.commit(ctx, &kgo.Record{Key: []byte(at.box), Value: value}, rows)", `
				if _, err := s.commit(ctx, &kgo.Record{Key: []byte(startKey)}, rows); err != nil { return at, err }
				if err := s.session.Begin(ctx); err != nil { return at, err }
				offset, err := s.commit(ctx, &kgo.Record{Key: []byte(at.box), Value: value}, nil)`}),

		relayMutant("relay-03-read-before-fencing", "^TestCommitJustBeforeTheFenceIsRecovered$",
			Edit{recovery, "start, err := s.start(ctx)", `early, earlyErr := query.TakeSnapshot(ctx, s.tc, s.name)
				start, err := s.start(ctx)
				if earlyErr == nil { start = early.Partitions[0].End }`}),

		relayMutant("relay-04-retry-selected-rows", freeze+"after_select",
			Edit{batch, "return s.handleFailure(rows, err)", `s.sender, _ = s.newSender()
				defer s.sender.close()
				_, _ = s.sender.start(ctx, nil)
				return s.sendAndDelete(ctx, rows, false)`}),
		relayMutant("relay-04-ignore-new-identity", "^TestZombieThatBeginReinitializesSendsNothing$",
			Edit{sender, "if s.identity() != s.last {", "if false {"}),

		relayMutant("relay-05-no-nonce-postgres", restore+"postgres",
			Edit{deletion, "(id, nonce) IN (SELECT s.id, s.nonce FROM", "id IN (SELECT s.id FROM"}),
		relayMutant("relay-05-no-nonce-mysql", restore+"mariadb",
			Edit{deletion, " AND {}.nonce = _sent.nonce", ""}),
		relayMutant("relay-05-no-nonce-sqlite", restore+"sqlite",
			Edit{deletion, "(id, nonce) IN (SELECT json_extract(sent.value, '$[0]'), json_extract(sent.value, '$[1]')", "id IN (SELECT json_extract(sent.value, '$[0]')"}),

		relayMutant("relay-06-advance-from-any-batch", "^TestFailoverBetweenTwoDeletionsIsNoticed$/sqlite",
			Edit{deletion, "WHERE box = ? AND batch = ?", "WHERE box = ? AND batch <= ?"}),
		relayMutant("relay-06-advance-before-delete", crash+"after_advance",
			Edit{deletion, "if err := s.deleteRows(", "if len(rows) > 0 { _, _ = s.execOn(ctx, conn, advance, advanceArgs...) }\nif err := s.deleteRows("}),

		relayMutant("relay-07-ignore-batch", "^TestRowsThatAFailoverBringsBackAreNotSentAgain$/sqlite",
			Edit{rows, "case batch != at.batch:", "case batch < -1:"}),

		relayMutant("relay-08-ignore-gap", "^TestBackupOlderThanTheReceiptsStopsTheRelay$",
			Edit{recovery, "case r.batch == q.at.batch+1:", "case r.batch > q.at.batch:"}),
		relayMutant("relay-08-ignore-empty-topic", "^TestLostReceiptsStopTheRelayUntilReset$/deleted",
			Edit{recovery, "if !sequence.isAnchored {", "if false {"}),
		relayMutant("relay-08-no-first-receipt", "^TestLostReceiptsStopTheRelayUntilReset$/deleted",
			Edit{recovery, "if s.at.batch == 0 {", "if false {"}),
		relayMutant("relay-08-no-second-read", "^TestZombieWithAnOldStateDoesNotReportLostReceipts$",
			Edit{recovery, "readErr != nil || now != stored {", "false && now != stored {"}),

		relayMutant("relay-09-any-name", "^TestOtherNameIsRejectedUntilReset$/sqlite",
			Edit{state, `case st.name != "" && st.name != name:`, "case false:"},
			Edit{state, "AND name IN ('', ?)", "AND ? <> ''"}),

		relayMutant("relay-10-sql-transaction", freeze+"after_advance",
			Edit{deletion, "if err := s.deleteRows(", `_, _ = conn.ExecContext(ctx, "BEGIN")
				defer conn.ExecContext(context.Background(), "COMMIT")
				if err := s.deleteRows(`}),

		relayMutant("relay-11-never-take-over", crash+"after_select",
			Edit{worker, " || time.Since(seenAt) >= w.cfg.lease", ""}),
		relayMutant("relay-11-ignore-heartbeat", "^TestStandbyLeavesAWorkingRelayAlone$",
			Edit{worker, "if st.lease != seen || seenAt.IsZero() {", "if seen = st.lease; seenAt.IsZero() {"}),

		relayMutant("relay-12-no-lookup", "^TestMissingTopicHoldsUpOnlyItsRows$/sqlite",
			Edit{"outbox/lookup.go", "if len(due) == 0 {", "if true {"}),
		relayMutant("relay-12-one-lookup", "^TestTopicWithTooFewReplicasIsNotWritten$/after",
			Edit{"outbox/lookup.go", "!ok || at.Before(oldest)", "!ok || at.Equal(oldest)"}),
		relayMutant("relay-12-release-on-time", "^TestManyMissingTopicsAreAllNamedAndLetOthersPass$",
			Edit{review, "return !s.isWritable(topic)", "s.writable[topic] = time.Now(); return false"}),
		relayMutant("relay-12-no-backoff", "^TestTopicWhoseWritesTimeOutLetsOthersPass$", Edit{"outbox/skipped.go", "failures[topic]++", "failures[topic] = 1"}),
		relayMutant("relay-12-ignore-replicas", "^TestTopicWithTooFewReplicasIsNotWritten$/before",
			Edit{"outbox/lookup.go", "t.FewestInSync < minInSync[name]", "false"}),

		relayMutant("relay-13-no-halving", "^TestPoisonRowIsSetAsideAlone$/too_large_for_the_broker",
			Edit{"internal/txn/writer/skiprejected.go", "b.numRecords > 1", "false"}),
		relayMutant("relay-13-key-does-not-wait", "^TestKeyWaitsForItsFailedRow$/sqlite",
			Edit{"outbox/holds.go", " || h.byKey[r.keyHash] != nil", ""}),

		relayMutant("relay-14-trust-delete", noEffect+"delete/sqlite", Edit{deletion, "slices.Contains(sent, r)", "false"}),
		relayMutant("relay-14-advance-regardless", noEffect+"delete/postgres", Edit{deletion, "FROM sent) = ?", "FROM sent) <= ?"}),
		relayMutant("relay-14-trust-set-aside", noEffect+"set_aside/sqlite", Edit{"outbox/rejected.go", "len(waiting) > 0", "len(waiting) < 0"}),
		relayMutant("relay-14-trust-lease", noEffect+"lease/sqlite", Edit{state, "len(unchanged) > 0", "len(unchanged) < 0"}),

		relayMutant("relay-15-keep-read-only", "^TestReadOnlyConnectionIsDiscarded$/postgres", Edit{store, "sqltext.IsReadOnly(err)", "false"}),

		Mutant{Name: "relay-16-no-pages", Package: "e2e/databases/plantest", Test: plans, Edits: []Edit{{"outbox/pages.go", "10_000", "1_000_000"}}},
		relayMutant("relay-16-whole-gap", "^TestQueryThatTheDatabaseCancelsIsDivided$/gap", Edit{gapCheck, "g.last-g.first < 4*margin", "true"}),
		relayMutant("relay-16-no-stride", "^TestQueryThatTheDatabaseCancelsIsDivided$/poll", Edit{"outbox/pages.go", "width < 4*margin", "true"}),

		relayMutant("relay-17-serializable-queries", strict, Edit{"outbox/isolation.go", "sql.LevelReadCommitted", "sql.LevelDefault"}),
		relayMutant("relay-17-serializable-writes", strict, Edit{store, "st = asReadCommitted(st)", ""}),

		relayMutant("relay-18-no-check-below", "^TestRowsThatWereReadAheadDoNotOvertakeALateOne$/mariadb", Edit{ahead, "len(earlier) == 0", "len(earlier) >= 0"}),
		relayMutant("relay-18-read-before-proof", "^TestProofClosesNoGapThatWasReadAhead$", Edit{ahead, "a.final != s.floor.final", "false"}),
		relayMutant("relay-18-never-used", "^TestNextBatchIsReadDuringTheCommit$", Edit{ahead, "len(earlier) == 0", "len(earlier) < 0"}),
		relayMutant("relay-18-stale-end", "^TestRowsAddedDuringACommitJoinTheBacklogsLastBatch$", Edit{ahead, "; !isEnd {", "; !isEnd || true {"}),
		relayMutant("relay-18-without-room", noReadAhead+"no_room", Edit{ahead, "|| isLarge", "|| isLarge && false"}),
		relayMutant("relay-18-small-batch", noReadAhead+"small_batch", Edit{ahead, "if isSmall", "if isSmall && false"}),
		relayMutant("relay-18-without-backlog", noReadAhead+"no_backlog", Edit{batch, "if hasMore {", "if len(rows) > 0 {"}),
		relayMutant("relay-18-late-report", "^TestSlowReadAheadHidesNoCommit$", Edit{batch, "s.skipped.sent(rows)", "awaitAhead()\ns.skipped.sent(rows)"}),
		relayMutant("relay-18-read-outlasts-failure", "^TestFailedCommitDoesNotWaitForTheReadAhead$", Edit{batch, "stopReading()\n\t\tawaitAhead()", "awaitAhead()"}),
		relayMutant("relay-18-timeout-forgotten", "^TestTimeoutOfTheReadAheadShrinksTheBatch$", Edit{batch, "s.sizer.timely < limit", "limit < 0"}),

		relayMutant("relay-poll-before-markers", "^TestSteadyRelayPollsOnceTheLastMarkersAreWritten$", Edit{batch, "batchesInARow > 1", "batchesInARow < 0"}),
		relayMutant("relay-markers-of-any-batch", "^TestRelayDoesNotAskForTheMarkersOfASingleBatch$", Edit{batch, "batchesInARow > 1", "batchesInARow > 0"}),
		relayMutant("relay-lost-markers-unchecked", "^TestLostAbortMarkerIsRepairedBeforeTheStartRecord$",
			Edit{sender, "door.Of(s.session).PredecessorWrote(pending)", "door.Of(s.session).PredecessorWrote(nil)"}),
		relayMutant("relay-other-boxes-ignored", "^TestRestoreFromBeforeAResetSendsNothingAgain$",
			Edit{recovery, "q.at.batch > 0 && err == nil", "false"}),
		relayMutant("relay-mariadb-delete-in", "^TestRowThatCommitsLateIsSent$/mariadb",
			Edit{deletion, "`DELETE {} FROM (`+sent+`) AS _sent STRAIGHT_JOIN {} FORCE INDEX (PRIMARY) ON {}.id = _sent.id AND {}.nonce = _sent.nonce`", "`DELETE FROM {} WHERE (id, nonce) IN (` + sent + `)`"}),
	)
}

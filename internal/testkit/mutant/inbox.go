package mutant

// inboxMutant breaks one rule of the inbox. The test is one of package inboxtest's.
func inboxMutant(name, test string, edits ...Edit) Mutant {
	return Mutant{Name: name, Edits: edits, Package: "e2e/databases/inboxtest", Test: test}
}

// The rules are numbered as in inbox/call.go.
func init() {
	const (
		attempt, call, canary, checks = "inbox/attempt.go", "inbox/call.go", "inbox/canary.go", "inbox/checks.go"
		floor, isolation, lastMark    = "inbox/floor.go", "inbox/isolation.go", "inbox/lastmark.go"
		marks, origins, trim          = "inbox/marks.go", "inbox/origins.go", "inbox/trim.go"
		loopTest, metadata            = "e2e/databases/inboxtest/loop_test.go", "txnloop/internal/group/metadata.go"

		snippets = "e2e/databases/snippets"

		librariesTest = "^TestErrorsAreClassifiedWithEveryLibrary$/"
		abortTest     = "^TestAbortRepeatsNoEffectAndLosesNeitherOutputNorDeadLetter$/consumer/sqlite"
		trimTest      = "^TestTrimDeletesOnlyOldMarksBelowTheGroupsOffset$/sqlite"
		ddlTest       = "^TestFailureAfterDDLEndsRunAndLosesNoRecord$/"
		timeoutTest   = "^TestShortLockTimeoutAppliesOnlyToTheLaterRecordsOfABatch$/"
		lockTest      = "^TestLockThatOutlastsHandlerTimeoutMakesNoDeadLetter$/postgres"
		runningTest   = "^TestRunningLoopStopsWhenTheDatabaseFallsBehind$/consumer/"
		frozenTest    = "^TestFrozenMemberNeitherStopsNorRepeatsTrimmedRecords$/"
		healthyTest   = "^TestChecksDoNotStopAHealthyService$/"
		levelTest     = "^TestRecordsShareATransactionOnInnoDBOnlyIfTheySeeNewCommits$/"
	)
	register(
		// Rule 1: insert a mark for each record, together with its effect.
		inboxMutant("inbox/skips-records-below-the-highest-marked-offset", "^TestRecordsInAnyOrderTakeEffectOnce$/sqlite",
			Edit{marks, "WHERE true ON CONFLICT", `WHERE value ->> 2 > (SELECT coalesce(max("offset"), -1) FROM {}) ON CONFLICT`}),
		inboxMutant("inbox/commits-the-marks-of-unfinished-records", "^TestSlowRecordsAreCommittedInParts$/direct/sqlite",
			Edit{call, "c.commit(ctx, tx, c.marks[done:n])", "c.commit(ctx, tx, nil)"}),
		inboxMutant("inbox/accepts-a-table-that-takes-the-same-mark-twice", "^TestTableThatCannotTellMarksApartEndsRun$/postgres",
			Edit{"inbox/table.go", "n != want", "n < want"}),

		// Rule 2: commit no probe, and blame no record for an outage.
		inboxMutant("inbox/commits-the-effect-of-a-probe", "^TestProbeLeavesNoEffect$/sqlite",
			Edit{call, `return c.classify(ctx, "roll back", tx.Rollback())`, `return c.classify(ctx, "commit", tx.Commit())`}),
		inboxMutant("inbox/skips-a-probe-whose-record-has-a-mark", "^TestProbeOfAMarkedRecordDoesNotHideAnOutage$",
			Edit{call, "case c.IsProbe():", "case c.IsProbe() && inserted > 0:"}),
		inboxMutant("inbox/own-database-errors-are-not-retriable", "^TestLostConnectionIsRetriableAtEveryStatement$/sqlite",
			Edit{call, "return txnloop.Retriable(fail(op, err))", "return fail(op, err)"}),
		inboxMutant("inbox/skipped-records-count-as-proof-of-no-outage", "^TestSkippedRecordsDoNotHideAnOutage$",
			Edit{call, "c.Skipped(c.records[:n])", ""}),
		inboxMutant("inbox/blames-a-record-for-a-lock-timeout", "^TestLockedRowIsNotTheRecordsFault$/postgres",
			Edit{call, "sqltext.IsTransient(err)", "false"}),
		inboxMutant("inbox/blames-a-record-for-a-lock-timeout-with-pgdriver", librariesTest+"bun-pgdriver/postgres/lock-timeout",
			Edit{"internal/sqltext/errors.go", "e.Field('C')", "e.Field('S')"}).in(snippets),
		inboxMutant("inbox/fails-a-probe-on-its-own-duplicate-key-with-gorm", librariesTest+"gorm-translated/mariadb/probe",
			Edit{"inbox/drivers.go", `"duplicated key not allowed",`, ""}).in(snippets),
		inboxMutant("inbox/keeps-a-read-only-connection", "^TestReadOnlyConnectionIsReplaced$/postgres",
			Edit{call, "disconnect(ctx, tx, tx.dialect)", ""}),

		// Rule 3: hash the record into its mark.
		inboxMutant("inbox/skips-a-new-record-at-a-reused-offset", "^TestRecordsAtAReusedOffsetTakeEffect$/sqlite",
			Edit{marks, "r.Offset, hashOf(r)}", "r.Offset, 0}"}),

		// Rule 4: produce only through the outbox. The API gives the function no txnloop.Tx, so this mutant is an
		// application that smuggles one in.
		inboxMutant("inbox/application-produces-without-the-outbox", abortTest,
			Edit{loopTest, "err := h(ctx, tx, all)", `err := h(context.WithValue(ctx, "tx", tx), tx, all)`},
			Edit{
				loopTest, `if err := out.Add(ctx, tx, &kgo.Record{Topic: "bills", Value: r.Value}); err != nil {`,
				`if err := error(nil); number(r) > 0 { ctx.Value("tx").(*txnloop.Tx).Produce(ctx, &kgo.Record{Topic: "bills", Value: r.Value}, nil) } else if err != nil {`,
			}),

		// Rule 5: leave no mark for a rejected record.
		inboxMutant("inbox/marks-a-rejected-record", abortTest,
			Edit{call, "c.Reject(c.records[0], cause)", `c.Reject(c.records[0], cause)
				tx.transaction, _ = c.handler.begin(ctx)
				_, _ = c.handler.box.insert(ctx, tx, c.marks[:1], 0)
				_ = tx.Commit()`}),

		// Rule 6: limit how long a transaction may idle.
		inboxMutant("inbox/frozen-member-keeps-its-locks", "^TestFrozenMemberLosesItsLocksBeforeOthersAreDeadLettered$/postgres",
			Edit{"inbox/postgres.go", "if s.idleTimeout > 0 {", "if false {"}),

		// Rule 7: trim only marks that are both old and below the group's offset.
		inboxMutant("inbox/trims-marks-ahead-of-the-committed-offset", trimTest, Edit{trim, "at.offset-1", "at.offset<<32"}),
		inboxMutant("inbox/trims-marks-younger-than-keepfor", trimTest, Edit{trim, "b.keepFor.Microseconds()", "0"}),
		inboxMutant("inbox/does-not-renew-the-mark-of-a-redelivered-record", "^TestRedeliveryRenewsMarks$/sqlite",
			Edit{call, "renew(ctx, tx, c.marks[:n])", "renew(ctx, tx, nil)"}),
		inboxMutant("inbox/trimming-blocks-inserts-with-gap-locks", "^TestFrozenTrimBlocksNoInsertAndLeavesNoSetting$/mariadb",
			Edit{"inbox/owntx.go", "{`COMMIT`, readCommitted, `COMMIT AND CHAIN`}", "{}"}),

		// Rule 8: check the effect of each statement that follows the application's function.
		inboxMutant("inbox/ignores-that-removing-a-mark-deleted-nothing", "^TestFunctionThatSwitchesToATenantLosesNoRecord$/schema_with_an",
			Edit{marks, "err == nil && n == 0,", "n < 0,"}),

		// Rule 9: do not trust a rollback on MySQL.
		inboxMutant("inbox/keeps-unfinished-marks-that-ddl-committed", ddlTest+"error/mariadb",
			Edit{canary, "removeMarks(ctx, tx, unfinished)", "removeMarks(ctx, tx, nil)"}),
		inboxMutant("inbox/canceled-call-keeps-the-marks-that-ddl-committed", ddlTest+"cancel/mariadb",
			Edit{canary, "context.WithoutCancel(ctx)", "ctx"}),
		inboxMutant("inbox/skips-records-whose-marks-ddl-committed-before-a-crash", "^TestMarksThatWereNotRepairedAfterDDLSkipNoRecord$/crash/mariadb",
			Edit{call, "c.checkNoCanary(ctx, tx.transaction)", "error(nil)"}),

		// Rule 10: pause during a backlog on SQLite.
		inboxMutant("inbox/backlog-starves-other-writers-on-sqlite", "^TestBacklogOnSQLiteLeavesOtherWritersTheirTurn$",
			Edit{"inbox/turns.go", "t.busy >= pauseAfter", "false"}),

		// Rule 11: give way in a conflict.
		inboxMutant("inbox/later-records-of-a-batch-wait-long-for-locks", timeoutTest+"commit/postgres", Edit{call, "if done == 1 {", "if false {"}),
		inboxMutant("inbox/canceled-call-leaves-its-lock-timeout-on-the-connection",
			"^TestCanceledCallRestoresItsLockTimeoutBeforeItsTransactionIsCanceled$",
			Edit{attempt, "ctx, a.limits = newLockLimits(ctx)", "_, a.limits = newLockLimits(ctx)"}),
		inboxMutant("inbox/raises-a-shorter-lock-timeout-of-the-application", "^TestShorterLockTimeoutOfTheApplicationStays$",
			Edit{attempt, "current_setting('lock_timeout')", "'0'"}),
		inboxMutant("inbox/blames-a-record-whose-statement-times-out-on-a-lock", "^TestStatementTimeoutBlamesARecordOnlyIfNoLockWasTheCause$/postgres",
			Edit{call, "&& sqltext.IsTimeout(cause)", "&& false"}),
		inboxMutant("inbox/blames-a-record-whose-call-times-out-on-a-lock", lockTest, Edit{call, "!tx.hasShortWaits", "false"}),
		inboxMutant("inbox/returns-to-large-transactions-right-after-a-conflict", "^TestTransactionsAreSmallForAWhileAfterAConflict$",
			Edit{"inbox/pace.go", "p.lastConflict.Store(c)", ""}),

		// Rule 12, in inbox/lastmark.go: stop if the database has lost a mark.
		inboxMutant("inbox/continues-after-the-last-mark-is-lost", runningTest+"sqlite", Edit{marks, "missing > 0", "missing < 0"}),
		inboxMutant("inbox/continues-after-the-last-mark-is-lost-on-postgres", runningTest+"postgres",
			Edit{"inbox/postgres.go", " AND NOT EXISTS (TABLE missing)", ""}),
		inboxMutant("inbox/does-not-pass-the-last-mark-to-the-next-owner", "^TestNextOwnerNamesEveryPartitionThatIsBehind$/sqlite",
			Edit{checks, "a.Note(m.offset, p.expected.encode())", ""}),
		inboxMutant("inbox/passes-on-a-last-mark-beyond-the-committed-offset", "^TestOnlyTheLossOfCommittedRecordsStopsTheNextOwner$/uncommitted",
			Edit{metadata, "offset < o.Position.Offset", "true"}),
		inboxMutant("inbox/takes-a-younger-row-for-proof-of-a-lost-mark", healthyTest+"earlier_release_trims/sqlite",
			Edit{lastMark, "`created < ?`", "`created <> ?`"}),
		inboxMutant("inbox/expects-the-last-mark-of-another-inbox", "^TestInboxesOfTwoDatabasesShareAPartition$",
			Edit{"inbox/progress.go", "!c.IsWrapped()", "true"}),
		inboxMutant("inbox/stops-on-a-transient-error-of-the-startup-check", "^TestRestartNoticesALossWithoutNewRecords$/sqlite",
			Edit{"inbox/start.go", "errors.Is(err, ErrDatabaseBehind)", "true"}),
		inboxMutant("inbox/trims-before-checking-for-lost-marks", "^TestRestoredMarksAreCheckedBeforeTheyAreTrimmed$",
			Edit{"inbox/trimmer.go", "if usesMetadata {", "if _, err := t.box.trim(ctx, o, t.begin, floors); err == nil && usesMetadata {"}),

		// Rule 13, in inbox/floor.go: stop at a record whose mark may have been trimmed.
		inboxMutant("inbox/applies-a-record-whose-mark-was-trimmed", "^TestRecordBelowTheFloorEndsRun$/sqlite",
			Edit{floor, "hash == unknownTopic", "true"}),
		inboxMutant("inbox/takes-the-offsets-of-a-recreated-topic-for-trimmed", healthyTest+"recreate/sqlite",
			Edit{floor, "return floorHash(", "return 1 + 0*floorHash("}),
		inboxMutant("inbox/frozen-member-stops-the-loop-at-trimmed-records", frozenTest+"after_0",
			Edit{checks, "group.positions[key].offset > p.from", "false"}),
		inboxMutant("inbox/frozen-member-applies-trimmed-records-again", frozenTest+"after_1",
			Edit{checks, "err != nil {\n\t\t\treturn err\n\t\t}\n\t\tpositions[key]", "false {\nreturn err\n}\npositions[key]"}),

		// Rule 14, in inbox/trim.go: trim each partition from its lowest mark upward.
		inboxMutant("inbox/trims-past-a-mark-that-must-stay", "^TestRedeliveryRenewsMarks$/sqlite", Edit{trim, "IS NOT TRUE", "OR true"}),
		inboxMutant("inbox/scans-from-offset-zero-for-each-batch-to-trim", "^TestEachBatchBeginsAtTheFloor$", Edit{trim, "lastFloor > 0", "false"}),

		// Rule 15, in inbox/owntx.go: read marks only under READ COMMITTED.
		inboxMutant("inbox/reads-marks-at-the-default-isolation-level", "^TestChecksAndTrimmingTakeNoPredicateLocks$",
			Edit{"inbox/owntx.go", "{readCommitted, ownSettings}", "{ownSettings}"}),

		// Rule 16, in inbox/isolation.go: on InnoDB, batch records only at READ COMMITTED or below.
		inboxMutant("inbox/batches-records-at-any-isolation-level", levelTest+"defaults/mariadb",
			Edit{isolation, "&& !h.box.batchesAtAnyIsolation", "&& false"}),
		inboxMutant("inbox/takes-the-session-isolation-level-for-that-of-the-transaction", levelTest+"stricter/mariadb",
			Edit{isolation, "case seen == 0:", "case seen == 0 && weak == 0:"}),
		inboxMutant("inbox/assumes-one-isolation-level-for-all-connections", "^TestConnectionWithAStricterLevelEndsBatches$/mariadb",
			Edit{isolation, "case weak == 0:", "case weak >= 0:"}),
		inboxMutant("inbox/batches-records-at-an-unknown-isolation-level", "^TestUnknownIsolationLevelMeansNoBatches$/mariadb",
			Edit{isolation, "return h.isolation.level.Load() >= levelWeakByBegin", "return h.isolation.level.Load() != levelStrict"}),
		inboxMutant("inbox/isolation-trial-uses-up-its-call", "^TestTrialThatCannotFinishEndsBeforeItsCall$/mariadb",
			Edit{isolation, "WithTimeout(ctx, trialTime(ctx))", "WithTimeout(ctx, trialTimeout)"}),
		inboxMutant("inbox/takes-a-canceled-isolation-trial-for-a-result", "^TestTrialIsRepeatedAfterItsCallWasCanceled$/mariadb",
			Edit{isolation, "if ctx.Err() != nil {", "if false {"}),

		// Rule 17, in inbox/origins.go: give a replayed dead letter the mark of its original too.
		inboxMutant("inbox/applies-both-a-replayed-record-and-its-original", "^TestReplayRestoreAndRewindInEveryOrder$",
			Edit{origins, "if !ok ||", "if true || !ok ||"}),
		inboxMutant("inbox/marks-a-replayed-original-with-the-wrong-timestamp", "^TestOtherRecordAtTheOriginalsOffsetSkipsNoCopy$/sqlite",
			Edit{origins, "UnixMilli(o.UnixMilli)", "UnixMilli(1)"}),
		inboxMutant("inbox/marks-an-original-that-is-ahead-of-its-replay", "^TestOriginalThatDoesNotPrecedeItsCopyGetsNoMark$/sqlite",
			Edit{origins, "o.Offset >= own.offset", "false"}),
		inboxMutant("inbox/accepts-a-replay-origin-with-an-invalid-topic", "^TestOriginWithAnInvalidTopicIsIgnored$/sqlite",
			Edit{origins, "!request.IsValidTopic(o.Topic)", "!request.IsValidTopic(own.topic)"}),
		inboxMutant("inbox/marks-the-original-of-an-unfinished-replay", "^TestUnfinishedCopyLeavesItsOriginalUnmarked$/sqlite",
			Edit{origins, "c.origins.of(unfinished)", "[]mark(nil)"}),
		inboxMutant("inbox/marks-a-replayed-original-among-trimmed-offsets", "^TestOriginalBelowTheFloorGetsNoMark$/sqlite",
			Edit{origins, "o.offset < first", "first < -1"}),
		inboxMutant("inbox/marks-a-replayed-original-in-a-topic-that-the-group-does-not-read",
			"^TestOriginalInAnotherTopicGetsAMarkOnlyIfTheGroupReadsThat$/sqlite",
			Edit{origins, "if !isRead {", "if false {"}),
		inboxMutant("inbox/skips-a-replayed-record-that-was-requeued", "^TestCopyIsSkippedButItsRequeuedRecordTakesEffect$",
			Edit{"internal/replaytag/origin.go", " || isForwarded(r)", ""}),

		// Rule 18, in inbox/twins.go: never take an origin's mark for a place where the group has been.
		inboxMutant("inbox/advises-a-rewind-to-the-mark-of-an-origin", "^TestRewindStaysOutOfThePredecessorsWork$/sqlite",
			Edit{"inbox/twins.go", ") IS NULL`", ") IS NOT FALSE`"}),
		inboxMutant("inbox/gives-a-twin-to-the-mark-of-a-record-that-was-read", "^TestMarkOfARecordThatTheGroupHasReadGetsNoTwin$/sqlite",
			Edit{origins, "inserted == int64(len(originals))", "true"}),
		inboxMutant("inbox/leaves-a-floor-before-the-group-began", "^TestTrimmedOriginLeavesNoFloorBeforeTheGroupBegan$/sqlite",
			Edit{trim, "case first == none:", "case first < none:"}),
		inboxMutant("inbox/trims-the-origin-of-the-first-record-without-a-floor", "^TestOriginOfTheGroupsFirstRecordIsNotTrimmedWithoutAFloor$/sqlite",
			Edit{"inbox/twins.go", "`) >= ?`, trimBatch)", "`) >= ?`, 0)"}),
		inboxMutant("inbox/trims-an-origin-above-the-floor-without-raising-it", "^TestTrimmedOriginAmongTheGroupsMarksRaisesTheFloor$/sqlite",
			Edit{trim, "case first == none:", "case first == none || first == last:"}),
	)
}

package mutant

// These break rules 9 to 11 in inbox/call.go, and the recovery from a read-only connection.
func init() {
	const (
		call, canary, attempt = "inbox/call.go", "inbox/canary.go", "inbox/attempt.go"

		ddlTest     = "^TestFailureAfterDDLEndsRunAndLosesNoRecord$/"
		timeoutTest = "^TestShortLockTimeoutAppliesOnlyToTheLaterRecordsOfABatch$/"
		lockTest    = "^TestLockThatOutlastsHandlerTimeoutMakesNoDeadLetter$/postgres"
	)
	register(
		inboxMutant("2-keep-read-only", "^TestReadOnlyConnectionIsReplaced$/postgres", Edit{call, "disconnect(ctx, tx, tx.dialect)", ""}),
		inboxMutant("9-unfinished-marks-stay", ddlTest+"error/mariadb", Edit{canary, "removeMarks(ctx, tx, unfinished)", "removeMarks(ctx, tx, nil)"}),
		inboxMutant("9-no-repair-after-cancel", ddlTest+"cancel/mariadb", Edit{canary, "context.WithoutCancel(ctx)", "ctx"}),
		inboxMutant("9-skip-despite-canary", "^TestMarksThatWereNotRepairedAfterDDLSkipNoRecord$/crash/mariadb",
			Edit{call, "c.checkNoCanary(ctx, tx.transaction)", "error(nil)"}),
		inboxMutant("10-no-pause", "^TestBacklogOnSQLiteLeavesOtherWritersTheirTurn$", Edit{"inbox/turns.go", "t.busy >= pauseAfter", "false"}),
		inboxMutant("11-batch-waits", timeoutTest+"commit/postgres", Edit{call, "if done == 1 {", "if false {"}),
		inboxMutant("11-timeout-leaks-after-cancel", timeoutTest+"cancel/mariadb",
			Edit{attempt, "ctx, a.limits = newLockLimits(ctx)", "_, a.limits = newLockLimits(ctx)"}),
		inboxMutant("11-timeout-is-raised", "^TestShorterLockTimeoutOfTheApplicationStays$", Edit{attempt, "current_setting('lock_timeout')", "'0'"}),
		inboxMutant("11-statement-timeout-is-a-failure", "^TestStatementTimeoutBlamesARecordOnlyIfNoLockWasTheCause$/postgres", Edit{call, "&& sqltext.IsTimeout(cause)", "&& false"}),
		inboxMutant("1-table-unchecked", "^TestTableThatCannotTellMarksApartEndsRun$/postgres", Edit{"inbox/table.go", "n != want", "n < want"}),
		inboxMutant("11-conflict-is-forgotten", "^TestTransactionsAreSmallForAWhileAfterAConflict$", Edit{"inbox/pace.go", "p.lastConflict.Store(c)", ""}),
		inboxMutant("11-lock-wait-is-a-hang", lockTest, Edit{call, "!tx.hasShortWaits", "false"}),
	)
}

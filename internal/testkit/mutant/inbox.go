package mutant

func inboxMutant(name, test string, edits ...Edit) Mutant {
	return Mutant{Name: "inbox-" + name, Edits: edits, Package: "e2e/databases/inboxtest", Test: test}
}

// The numbers are those of the inbox's rules in inbox/call.go.
func init() {
	const (
		call, marks, trim, loopTest = "inbox/call.go", "inbox/marks.go", "inbox/trim.go", "e2e/databases/inboxtest/loop_test.go"

		abortTest = "^TestAbortRepeatsNoEffectAndLosesNeitherOutputNorDeadLetter$/consumer/sqlite"
		trimTest  = "^TestTrimDeletesOnlyOldMarksBelowTheGroupsOffset$/sqlite"
	)
	register(
		inboxMutant("1-high-water-offset", "^TestRecordsInAnyOrderTakeEffectOnce$/sqlite",
			Edit{marks, "WHERE true ON CONFLICT", `WHERE value ->> 2 > (SELECT coalesce(max("offset"), -1) FROM {}) ON CONFLICT`}),
		inboxMutant("1-unfinished-records-keep-marks", "^TestSlowRecordsAreCommittedInParts$/direct/sqlite",
			Edit{call, "c.commit(ctx, tx, c.marks[done:n])", "c.commit(ctx, tx, nil)"}),
		inboxMutant("2-probe-is-committed", "^TestProbeLeavesNoEffect$/sqlite",
			Edit{call, `return c.ended(ctx, "roll back", tx.Rollback())`, `return c.ended(ctx, "commit", tx.Commit())`}),
		inboxMutant("2-marked-probe-is-skipped", "^TestProbeOfAMarkedRecordDoesNotHideAnOutage$",
			Edit{call, "case c.IsProbe():", "case c.IsProbe() && inserted > 0:"}),
		inboxMutant("2-own-errors-are-plain", "^TestLostConnectionIsRetriableAtEveryStatement$/sqlite",
			Edit{call, "return txnloop.Retriable(fail(op, err))", "return fail(op, err)"}),
		inboxMutant("2-skipped-records-are-evidence", "^TestSkippedRecordsDoNotHideAnOutage$", Edit{call, "c.Skipped(c.records[:n])", ""}),
		inboxMutant("2-lock-timeout-is-plain", "^TestLockedRowIsNotTheRecordsFault$/postgres", Edit{call, "sqltext.IsTransient(err)", "false"}),
		inboxMutant("3-no-hash", "^TestRecordsAtAReusedOffsetTakeEffect$/sqlite",
			Edit{marks, "r.Offset, hashOf(r)}", "r.Offset, 0}"}),
		// The API gives the function no txnloop.Tx, so this mutant is an application that smuggles one in.
		inboxMutant("4-direct-output", abortTest,
			Edit{loopTest, "err := h(ctx, tx, all)", `err := h(context.WithValue(ctx, "tx", tx), tx, all)`},
			Edit{
				loopTest, `if err := out.Add(ctx, tx, &kgo.Record{Topic: "bills", Value: r.Value}); err != nil {`,
				`if err := error(nil); number(r) > 0 { ctx.Value("tx").(*txnloop.Tx).Produce(ctx, &kgo.Record{Topic: "bills", Value: r.Value}, nil) } else if err != nil {`,
			}),
		inboxMutant("5-rejected-record-is-marked", abortTest,
			Edit{call, "c.Reject(c.records[0], cause)", `c.Reject(c.records[0], cause)
				tx.transaction, _ = c.handler.begin(ctx)
				_, _ = c.handler.box.insert(ctx, tx, c.marks[:1], 0)
				_ = tx.Commit()`}),
		inboxMutant("6-no-idle-timeout", "^TestFrozenMemberLosesItsLocksBeforeOthersAreDeadLettered$/postgres",
			Edit{"inbox/postgres.go", "if s.idleTimeout > 0 {", "if false {"}),
		inboxMutant("7-trim-by-age-alone", trimTest, Edit{trim, "at.offset-1", "at.offset<<32"}),
		inboxMutant("7-trim-by-offset-alone", trimTest, Edit{trim, "b.keepFor.Microseconds()", "0"}),
		inboxMutant("7-redelivery-keeps-the-age", "^TestRedeliveryRenewsMarks$/sqlite", Edit{call, "renew(ctx, tx, c.marks[:n])", "renew(ctx, tx, nil)"}),
		inboxMutant("7-trim-locks-gaps", "^TestFrozenTrimBlocksNoInsertAndLeavesNoSetting$/mariadb",
			Edit{"inbox/owntx.go", "{`COMMIT`, readCommitted, `COMMIT AND CHAIN`}", "{}"}),
		inboxMutant("8-removal-is-trusted", "^TestFunctionThatSwitchesToATenantLosesNoRecord$/schema_with_an",
			Edit{marks, "err == nil && n == 0,", "n < 0,"}),
	)
}

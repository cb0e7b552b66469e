package mutant

// These break the rules that tell a poison record from an outage.
func init() {
	const (
		loop, sink = "txnloop", "sharesink"

		evidence, spares, repeats = "evidence.go", "spares.go", "repeats.go"

		outageTest, runTest = "TestOutageAfterTheWindowHasFilledLosesNothing", "TestSinkGetsPastAThousandBadRecordsInARow"
		quietTest           = "TestQuietSinkWithAPrimaryKeyHoldsBackAndDiscardsNoGoodRecord"
		windowEndTest       = "TestSinkWithAPrimaryKeyGetsPastARunAcrossTheEndOfTheWindow"
		tasksTest           = "TestTasksWithAPrimaryKeyDiscardOnlyBadRecordsAmongOutages"
	)
	register(
		flowMutant("poison/wait-in-line-does-not-count", "TestClocksOfAShareGroupsBadRecordsRunSideBySide",
			evidence, "h.clockWithLine >= s.cfg.timeInLine(d)", "false").in(loop),
		flowMutant("poison/wait-in-line-replaces-attempts", "TestWaitBehindOtherRetriesDoesNotReplaceAttempts",
			evidence, "h.tries >= minTriesInLine", "h.tries >= minTries").in(loop),
		flowMutant("poison/parked-record-is-in-line", "TestTimeParkedDoesNotCountHoweverOftenARecordFails",
			evidence, "inLine := h.line.total", "inLine := elapsed").in(loop),
		flowMutant("poison/trusts-a-success-before-the-records-own-failure", "TestAnOutageRightAfterAPoisonRecordDeadLettersNoOtherOfItsBatch",
			evidence, "s.evidence.lastSuccess > h.firstAlone", "true").in(loop),
		flowMutant("poison/backoff-outlasts-a-recovery", "TestRecordsInALongBackoffDoNotMissABriefRecovery",
			"earlyretry.go", "s.setDue(g, s.clock.now)", "").in(sink),
		flowMutant("poison/each-recovery-retries-all", "TestRecordsInALongBackoffDoNotMissABriefRecovery",
			"earlyretry.go", "s.retries.noteEarlyRetry(s.clock.now)", "").in(sink),
		flowMutant("poison/many-bad-records-get-one-retry-a-second", runTest,
			"backoff.go", "s.pace(p, &p.brakes.delayedBackoff, s.cfg.timeInLine(s.cfg.RetryFor))", "").in(sink),
		flowMutant("poison/sink-bisects-a-run-as-slowly-as-in-an-outage", runTest, "backoff.go", "!hasPoison ||", "!hasPoison || true ||").in(sink),
		flowMutant("poison/sink-fetches-nothing-behind-a-run", runTest, "extrafetch.go", "s.extraFetch.begin(p)", "").in(sink),
		flowMutant("poison/loop-fetches-nothing-behind-a-run", "TestShareLoopGetsPastAThousandBadRecordsInARow",
			"probe.go", "s.fetchIfOutnumbered(r, n)", "").in(loop),
		flowMutant("poison/outage-spends-the-last-deliveries-of-the-window", "TestSinkInAnOutageLocksNoMoreRecordsNearTheDeliveryLimit",
			"extrafetch.go", "!s.deliveries.sawEarly || ", "").in(sink),
		flowMutant("poison/sink-keeps-no-spares", "TestSinkGetsPastABadRecordWithoutRepeatingAPut",
			spares, "s.setSpares(s.chooseSpares())", "").in(sink),
		flowMutant("poison/all-spares-are-neighbors", windowEndTest,
			spares, "recs[:maxSpares/2], recs[len(recs)-maxSpares/2:]", "recs[len(recs)-maxSpares:]").in(sink),
		flowMutant("poison/newer-records-use-up-the-spares", windowEndTest, "search.go", "s.retryOldestFirst(c.records[0].partition)", "").in(sink),
		flowMutant("poison/sink-is-no-more-patient-than-a-loop", "TestOutageOfOneShardForMinutesLosesNothing",
			"linewait.go", "sinkPatience = 5", "sinkPatience = 1").in(sink),
		flowMutant("poison/bad-older-spares-cause-a-repeat", "TestBadRecords$/^sink-append-run-outage",
			spares, " && sp.isInNewerHalf(r)", "").in("txnloop/internal/scorecard"),
		flowMutant("poison/repeat-outweighs-failing-spares", "TestFullDiskOfAnIdempotentSinkLosesNothing",
			spares, "return sp.lastFailed != nil", "return false").in(sink),
		flowMutant("poison/quiet-sink-holds-records-back", quietTest, spares, "spareDistance = 50", "spareDistance = 1").in(sink),
		flowMutant("poison/outage-of-a-spare-counts-against-a-record", outageTest, spares, "s.evidence.restartClocks()", "").in(sink),
		flowMutant("poison/each-spare-restarts-the-clocks", outageTest, spares, "sp.lastFailed = nil", "").in(sink),
		flowMutant("poison/bad-spare-restarts-the-clocks-forever", "TestBadSpareDoesNotRestartTheClocksForever",
			spares, "s.setSpares(without(slices.Clone(s.spares.records), failed))", "").in(sink),
		flowMutant("poison/bad-spares-stop-an-idempotent-sink", "TestIdempotentSinkGetsPastABadRecordIfItsSparesAreBadToo",
			spares, "sp.best().failedProbes > 0", "false").in(sink),
		flowMutant("poison/outage-of-a-repeat-counts-against-a-record", "TestQuietIdempotentSinkDoesNotCountAnOutageAgainstARecord",
			repeats, "if r.hasLastFailed {", "if false {").in(sink),
		flowMutant("poison/new-record-hides-the-outage-of-a-repeat", "TestQuietIdempotentSinkDoesNotCountAnOutageThatEndsWithANewRecord",
			"search.go", "s.repeats.recheckIfFailed()", "").in(sink),
		flowMutant("poison/duplicate-key-counts-as-an-outage", quietTest, repeats, "isOutage := r.hasSucceeded", "isOutage := true").in(sink),
		flowMutant("poison/sink-with-spares-probes-beyond-the-window", "TestSinkNamesRecordErrorsIfTheWindowHasOnlyBadRecords",
			repeats, "len(s.spares.records) == 0 &&", "").in(sink),
		flowMutant("poison/sink-discards-a-record-that-a-probe-has-written", tasksTest,
			"probe.go", "s.noteProbedAhead(c)", "").in(sink),
	)
}

package mutant

// tableMutant removes one rule of state.Table. The test is one of package state's.
func tableMutant(name, test, file, old, replacement string) Mutant {
	return Mutant{Name: name, Edits: []Edit{{file, old, replacement}}, Package: "state", Test: "^" + test + "$"}
}

const (
	storeDir, changelogDir, groupDir = "internal/loop/store/", "internal/loop/changelog/", "txnloop/internal/group/"
	schedulerDir                     = "internal/loop/scheduler/"
)

// The layers, and what a commit writes.
func init() {
	const (
		simulation, scheduler = "TestSimulation", "internal/loop/scheduler"
		optsTest              = "TestTheChangelogIgnoresProducerOptsAndKeepsEmptyValues"
		commit                = "internal/loop/member/commit.go"
	)
	register(
		tableMutant("table/accepts-a-record-with-another-key", "TestMisuseOfATableEndsRun",
			"txnloop/table.go", "bytes.Equal(r.Key, t.read[i].Key)", "bytes.Equal(nil, nil)"),
		tableMutant("table/uses-a-key-that-the-handler-has-changed", optsTest, "txnloop/table.go", "return t.read[i], nil", "return r, nil"),
		tableMutant("table/accepts-a-record-without-a-key", "TestABadValueFailsOnlyItsRecord",
			"txnloop/table.go", "case t.read[i].Key == nil:", "case false:"),
		tableMutant("table/hides-the-writes-of-a-call-from-later-calls", simulation,
			schedulerDir+"calldone.go", "s.emit(Keep[R]{Call: c})", "").in(scheduler),
		tableMutant("table/keeps-the-writes-of-an-undone-call", simulation, storeDir+"writes.go", "if !w.isKept {", "if true {").in(scheduler),
		tableMutant("table/keeps-the-writes-of-a-probe", simulation,
			schedulerDir+"probe.go", "s.backOff(&s.probes.backoff, searchBackoff, s.clock.seq)",
			"s.backOff(&s.probes.backoff, searchBackoff, s.clock.seq); defer s.emit(Keep[R]{Call: c})").in(scheduler),
		tableMutant("table/keeps-the-write-of-the-record-that-fails-a-batch", "TestEachKeepsTheWritesBeforeAFailingRecord",
			"txnloop/invocation.go", "tx.writes.DropStep(tx.kept.records)", ""),
		tableMutant("table/applies-the-writes-of-an-aborted-transaction", "TestEachRecordCountsOnceThroughAborts",
			commit, "if isCommitted && m.tableTxn", "if m.tableTxn"),
		tableMutant("table/applies-the-writes-of-a-trial-transaction", "TestATrialOfAProbeLeavesNoWrites",
			commit, "if isCommitted && m.tableTxn", "if (isCommitted || c.Trial) && m.tableTxn"),
		tableMutant("table/trial-transaction-does-not-write-the-changelog", "TestAChangelogThatRejectsEverythingCausesNoDeadLetters",
			commit, "if table != nil {", "if table != nil && !c.Trial {"),
		tableMutant("table/digest-leaves-out-the-commit-in-progress", simulation,
			storeDir+"txn.go", "if t.before != nil &&", "if false &&").in(scheduler),
		tableMutant("table/late-commit-changes-the-values-of-the-next-assignment", "TestALateCommitDoesNotReachTheNextAssignment",
			storeDir+"store.go", "s.base = &Base{digests: newDigests(s.lifetime, 0)}", "s.base = base").in("internal/loop/store"),
		tableMutant("table/writes-values-to-the-wrong-changelog-partition", optsTest,
			"internal/loop/looptxn/changelog.go", "kgo.ManualPartitioner()", "kgo.RoundRobinPartitioner()"),
		tableMutant("table/empty-value-deletes-its-key", optsTest, "state/table.go", "if data == nil {", "if false {"),
		tableMutant("table/former-owner-can-overwrite-its-successor", "TestAFormerOwnerCannotOverwriteItsSuccessor",
			groupDir+"acknowledge.go", "group.WithTopicIDs(topicIDs)", "txnsession.Unfenced(group.Group).WithTopicIDs(topicIDs)"),
		tableMutant("table/pending-writes-do-not-count-toward-the-buffer", "TestPendingWritesCountTowardTheBuffer",
			"txnloop/invocation.go", "bytes += written", ""),
		tableMutant("table/blames-records-for-an-unwritable-changelog", "TestAChangelogThatCannotBeWrittenIsNoRecordsFault",
			"internal/loop/member/table.go", "if txn == nil ||", "if true ||"),
	)
}

// Restores and their checks.
func init() {
	const (
		mismatch, partition, restore = changelogDir + "mismatch.go", changelogDir + "partition.go", changelogDir + "restore.go"
		topics, table                = changelogDir + "topics.go", changelogDir + "table.go"

		movedTest, damagedTest = "TestMovedOffsetsStopTheLoopUntilTheyAreResetAsAdvised", "TestADamagedChangelogStopsTheLoopUntilItIsRebuilt"
		unfitTest, changeTest  = "TestAnUnfitChangelogFailsRunBeforeAnythingIsWritten", "TestARunningLoopStopsIfItsTopicsChange"
		eagerTest              = "TestAMemberKeepsItsValuesThroughAnEagerRebalance"
	)
	register(
		tableMutant("table/calls-the-handler-during-a-restore", "TestSimulation",
			schedulerDir+"callstart.go", "case p.isRestoring:", "case false:").in("internal/loop/scheduler"),
		tableMutant("table/commits-an-offset-during-a-restore", "TestSimulation",
			schedulerDir+"offsets.go", "if p.isRestoring {", "if false {").in("internal/loop/scheduler"),
		tableMutant("table/restores-only-up-to-the-last-stable-offset", "TestARestoreWaitsForValuesBehindAnOpenTransactionWhileOtherPartitionsContinue",
			"internal/kafka/query/reader.go", "request.Latest, request.ReadUncommitted", "request.Latest, request.ReadCommitted"),
		tableMutant("table/keeps-restoring-a-partition-that-it-has-lost", "TestARestoreEndsWithItsAssignmentAndDelaysNeitherARebalanceNorAStop",
			table, "p.cancel()", ""),
		tableMutant("table/restores-from-scratch-after-an-eager-rebalance", eagerTest, table, "t.kept[index].base", "nil"),
		tableMutant("table/kept-values-miss-what-another-owner-has-written", "TestAKeptBaseReadsOnlyWhatAnotherOwnerHasWritten",
			restore, "return contents.Next, end, nil", "return end, contents.Next, nil"),
		tableMutant("table/does-not-reread-the-changelog-after-a-mismatch", "TestAKeptBaseThatHasMissedATombstoneIsReadAgain",
			restore, "r.firstMismatchAt = time.Now()\n\t\tr.reset()", "r.firstMismatchAt = time.Now()"),
		tableMutant("table/reports-a-mismatch-for-a-stale-high-watermark", "TestAFormerLeadersHighWatermarkIsNoMismatch",
			restore, "(r.firstMismatchAt) < recheckFor", "(r.firstMismatchAt) < 0"),
		tableMutant("table/reports-a-mismatch-for-the-commits-of-its-successor", "TestAFormerOwnerDoesNotReportItsSuccessorsCommitsAsAMismatch",
			groupDir+"table.go", "if now != began {", "if false && now != began {"),
		tableMutant("table/misses-an-offset-moved-by-a-member-without-the-table", movedTest,
			mismatch, "case want.offset != found.offset:", "case false:"),
		tableMutant("table/ignores-the-checkpoint-in-the-changelog", movedTest, restore, "r.evidence.logged = c", ""),
		tableMutant("table/misses-values-that-differ-from-the-checkpoint", damagedTest, mismatch, "case !e.hasValuesOf(want):", "case false:"),
		tableMutant("table/misses-a-gap-closed-by-a-member-without-the-table", "TestAMemberWithoutTheTableThatOnlyClosesAGapIsNoticed",
			mismatch, "case want.gapsSum != found.gapsSum:", "case false:"),
		tableMutant("table/restore-misses-a-recreated-input-topic", changeTest, mismatch, "case want.isOtherTopic(found.input):", "case false:"),
		tableMutant("table/restore-misses-a-changed-partition-count", "TestGrowingBothTopicsIsAMismatch",
			mismatch, "case want.partitions != found.partitions:", "case false:"),
		tableMutant("table/misses-a-checkpoint-from-a-clock-that-was-ahead", "TestAClockThatWasAheadStopsTheLoopAndLosesNoValue",
			mismatch, "return horizon > time", "return false && horizon > time"),
		tableMutant("table/applies-records-again-when-the-input-goes-back", "TestAnInputThatGoesBackIsNotCountedAgain",
			groupDir+"jumps.go", `&& ms.cfg.Changelog != "":`, "&& false:"),
		tableMutant("table/commits-no-checkpoint-after-accepting-offsets", "TestAcceptOffsetsAdoptsATableOnce",
			schedulerDir+"table.go", "if e.Refresh {", "if false {"),
		tableMutant("table/accepts-a-restore-that-has-read-nothing", "TestAcceptOffsetsDoesNotAcceptARestoreThatAChangeHasInterrupted",
			partition, "return err // nothing has been read that could be accepted", "t.cfg.OnAccepted(err); return nil"),
		tableMutant("table/never-checks-the-topic-configs-of-the-changelog", unfitTest, topics, "if err == nil && l.configs != nil {", "if false {"),
		tableMutant("table/accepts-a-changelog-with-another-partition-count", unfitTest, topics, "n > 0 && n != partitions", "false"),
		tableMutant("table/keeps-running-when-the-input-gains-partitions", changeTest,
			changelogDir+"watcher.go", "case now.input.partitions > first.input.partitions:", "case false:"),
		tableMutant("table/keeps-running-when-the-changelog-is-recreated", changeTest,
			changelogDir+"watcher.go", "case now.changelogID != first", "case false && now.changelogID != first"),
		tableMutant("table/returns-expired-values", "TestValuesExpire", storeDir+"writes.go", ":= s.lifetime > 0 &&", ":= false &&"),
		tableMutant("table/never-frees-expired-values", "TestValuesExpire", partition, "p.store.Sweep()", ""),
	)
}

// Compaction and retention.
func init() {
	const (
		restore, retention = changelogDir + "restore.go", changelogDir + "retention.go"
		loader, attempt    = "state/loader.go", "state/attempt.go"
		excuseTest         = "TestOnlyRetentionExcusesMissingValues"
		busyTest           = "TestAViewOfABusyTopicLoadsAfterABoundedNumberOfRounds"
	)
	register(
		tableMutant("table/takes-a-failed-lookup-by-time-for-the-end", "TestARestoreReadsFromTheStartIfTheLookupByTimeFindsNothing",
			restore, "return query.LogStart, err", "return end, err"),
		tableMutant("table/trusts-the-lookup-by-time-after-a-failed-check", "TestARestoreThatFailsItsCheckDistrustsTheLookupByTime",
			restore, ":= !r.firstMismatchAt.IsZero()", ":= false"),
		tableMutant("table/reports-a-mismatch-for-values-that-retention-deleted", "TestOnlyRetentionMayDeleteValuesThatHadNotExpiredAtTheLastCommit",
			retention, "if logStart == 0 {", "if logStart >= 0 {"),
		tableMutant("table/excuses-a-log-whose-start-has-not-moved", excuseTest, retention, "if logStart == 0 {", "if logStart < 0 {"),
		tableMutant("table/excuses-a-table-without-expiry", excuseTest, retention, "if r.topics.Lifetime == 0 {", "if false {"),
		tableMutant("table/excuses-changed-values", excuseTest, retention, "e.found.Keys < c.Keys", "true"),
		tableMutant("table/excuses-lost-values-that-retention-cannot-have-deleted", excuseTest, retention, "c.Horizon < e.deletedBefore", "e.deletedBefore > 0"),
		tableMutant("table/ignores-the-current-retention", excuseTest, retention, "r.topics.deletesBefore(l.configs)", "0"),
		tableMutant("table/ignores-an-earlier-retention", excuseTest, retention, ", underWriter)", ", 0*underWriter)"),
		tableMutant("table/takes-its-own-lifetime-for-the-writers", excuseTest, retention, "min(max(lifetime, shortest), longest)", "lifetime + 0*shortest"),
		tableMutant("table/excuses-a-purge-after-a-longer-expiry", excuseTest, retention, "time.UnixMilli(lastInput).Sub(horizon)", "time.Duration(0 * lastInput)"),
		tableMutant("table/excuses-a-read-that-has-ended-early", "TestRetentionDoesNotExcuseAFormerLeadersHighWatermark",
			changelogDir+"partition.go", ":= p.prepareRecheck(", ":= p.allowForRetention(ctx, l) != nil && p.prepareRecheck("),
		tableMutant("table/view-is-shown-without-catching-up", "TestALoadedViewHasKeysThatWereReplacedDuringItsLoad",
			loader, "case holes == l.goal.holes:", "case true:"),
		tableMutant("table/sync-returns-without-catching-up", "TestSyncFindsKeysThatWereReplacedWhileItWaited",
			loader, "case holes == l.goal.holes:", "case holes == l.goal.holes, l.shared.contents.Load() != nil:"),
		tableMutant("table/view-catches-up-without-a-hole", "TestAViewThatPassesNoHoleListsTheEndsOnce", "state/contents.go", "if absent > 0 {", "if absent >= 0 {"),
		tableMutant("table/view-catches-up-forever", busyTest, loader, "case l.goal.catchUps == maxCatchUps:", "case false:"),
		tableMutant("table/view-starts-over-in-each-slow-round", busyTest, attempt, "l.clock.caughtUpAt = began", "l.clock.caughtUpAt, l.wasTooSlow = began, false"),
		tableMutant("table/view-waits-for-a-transaction-to-catch-up", "TestCatchingUpDoesNotWaitForATransactionThatBeganDuringTheLoad",
			attempt, " && !l.goal.isCatchingUp() {", " {"),
	)
}

// The spacing of commits, and memory.
func init() {
	const (
		spacing               = schedulerDir + "spacing.go"
		spacedTest, otherTest = "TestCommitsThatWriteAChangelogAreSpaced", "TestSpacingDoesNotHoldUpOtherWork"
		savingTest            = "TestAPartitionSavesUpToAMinuteOfMarkers"
		partitionTest         = "TestACommitWaitsOnlyIfAPartitionThatItWritesHasNoMarker"
	)
	register(
		tableMutant("table/commits-whenever-it-is-idle", spacedTest, schedulerDir+"commit.go", "s.isIdle() && s.spacingAllowsCommit()", "s.isIdle()"),
		tableMutant("table/commits-whenever-a-call-is-due", spacedTest, schedulerDir+"pending.go",
			"s.clock.dueOrWake(s.pending.commitAt) && s.spacingAllowsCommit()", "s.clock.dueOrWake(s.pending.commitAt)"),
		tableMutant("table/spaces-commits-that-write-nothing", spacedTest, "txnloop/invocation.go", "written > 0", "written >= 0"),
		tableMutant("table/spacing-saves-no-markers", savingTest, spacing, "min(saved, markerSavingTime)", "min(saved, 0)"),
		tableMutant("table/spacing-saves-without-a-limit", savingTest, spacing, "min(saved, markerSavingTime)", "min(saved, time.Hour)"),
		tableMutant("table/spacing-starts-with-savings", savingTest, spacing, "ps.nextMarkerAt.IsZero()", "false"),
		tableMutant("table/spacing-spends-a-marker-per-record", savingTest, spacing, "ps.lastTxn == txn", "false"),
		tableMutant("table/spacing-waits-for-unwritten-partitions", partitionTest, spacing, "p.spacing.waiting > 0", "true"),
		tableMutant("table/spacing-leaves-a-debt", "TestCommitsThatCouldNotWaitLeaveNoDebt", spacing, "saved = max(saved, 0)", ""),
		tableMutant("table/spacing-holds-up-retries", otherTest, spacing, "|| sp.isWaived ", ""),
		tableMutant("table/spacing-holds-up-a-full-buffer", "TestACommitThatEmptiesAFullBufferDoesNotWait", spacing, " || s.waitsForBuffer()", ""),
		tableMutant("table/each-writes-without-a-limit", "TestEachEndsItsCallOnceItsWritesTakeAQuarterOfTheBuffer", "txnloop/each.go", " || tx.hasWrittenEnough()", ""),
		tableMutant("table/hides-a-value-from-a-record-that-has-waited", "TestAValueOutlivesTheInputThatWasWrittenBeforeItExpired",
			"internal/loop/store/inputtime.go", "r.Timestamp.After(now)", "true"),
		tableMutant("table/frees-a-value-that-waiting-input-needs", "TestAValueOutlivesTheInputThatWasWrittenBeforeItExpired",
			"internal/loop/store/inputtime.go", "e.offset <= offset", "true"),
		tableMutant("table/excuses-values-that-waiting-input-needs", "TestInputThatNeedsAValueWhichRetentionHasDeletedStopsTheLoop",
			changelogDir+"retention.go", "next.Timestamp.After(expiredAt)", "!expiredAt.IsZero()"),
	)
}

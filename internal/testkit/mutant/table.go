package mutant

// tableMutant removes one rule of state.Table. The test is one of package state's.
func tableMutant(name, test, file, old, replacement string) Mutant {
	return Mutant{Name: "table-" + name, Edits: []Edit{{file, old, replacement}}, Package: "state", Test: "^" + test + "$"}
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
		tableMutant("own-key-only", "TestMisuseOfATableEndsRun", "txnloop/table.go", "bytes.Equal(r.Key, t.read[i].Key)", "bytes.Equal(nil, nil)"),
		tableMutant("key-as-read", optsTest, "txnloop/table.go", "return t.read[i], nil", "return r, nil"),
		tableMutant("no-key", "TestABadValueFailsOnlyItsRecord", "txnloop/table.go", "case t.read[i].Key == nil:", "case false:"),
		tableMutant("keep", simulation, schedulerDir+"calldone.go", "s.emit(Keep[R]{Call: c})", "").in(scheduler),
		tableMutant("discard", simulation, storeDir+"writes.go", "if !w.isKept {", "if true {").in(scheduler),
		tableMutant("probe-is-not-kept", simulation, schedulerDir+"probe.go",
			"s.backOff(&s.probeBackoff, searchBackoff, s.seq)", "s.backOff(&s.probeBackoff, searchBackoff, s.seq); defer s.emit(Keep[R]{Call: c})").in(scheduler),
		tableMutant("each-drops-the-failing-write", "TestEachKeepsTheWritesBeforeAFailingRecord", "txnloop/invocation.go", "tx.writes.DropStep(tx.kept.records)", ""),
		tableMutant("abort-leaves-the-base", "TestEachRecordCountsOnceThroughAborts", commit, "if isCommitted && m.tableTxn", "if m.tableTxn"),
		tableMutant("trial-leaves-the-base", "TestATrialOfAProbeLeavesNoWrites", commit, "if isCommitted && m.tableTxn", "if (isCommitted || c.Trial) && m.tableTxn"),
		tableMutant("trial-writes", "TestAChangelogThatRejectsEverythingCausesNoDeadLetters", commit, "if table != nil {", "if table != nil && !c.Trial {"),
		tableMutant("digest-of-a-write-ahead", simulation, storeDir+"txn.go", "if t.before != nil &&", "if false &&").in(scheduler),
		tableMutant("late-commit", "TestALateCommitDoesNotReachTheNextAssignment", storeDir+"store.go",
			"= &Base{digests: newDigests(s.lifetime, 0)}, true", "= base, true").in("internal/loop/store"),
		tableMutant("inputs-partition", optsTest, "internal/loop/looptxn/changelog.go", "kgo.ManualPartitioner()", "kgo.RoundRobinPartitioner()"),
		tableMutant("empty-is-no-tombstone", optsTest, "state/table.go", "if data == nil {", "if false {"),
		tableMutant("generation-guards-the-writes", "TestAFormerOwnerCannotOverwriteItsSuccessor", groupDir+"acknowledge.go",
			"group.WithTopicIDs(topicIDs)", "txnsession.Unfenced(group.Group).WithTopicIDs(topicIDs)"),
		tableMutant("writes-are-buffered", "TestPendingWritesCountTowardTheBuffer", "txnloop/invocation.go", "bytes += writes.Finish()", "writes.Finish()"),
		tableMutant("changelog-is-no-records-fault", "TestAChangelogThatCannotBeWrittenIsNoRecordsFault", "internal/loop/member/table.go", "if txn == nil ||", "if true ||"),
	)
}

// Restores and their checks.
func init() {
	const (
		mismatch, partition, restore = changelogDir + "mismatch.go", changelogDir + "partition.go", changelogDir + "restore.go"
		topics, table                = changelogDir + "topics.go", changelogDir + "table.go"

		movedTest, damagedTest = "TestMovedOffsetsStopTheLoopUntilTheyAreResetAsAdvised", "TestADamagedChangelogStopsTheLoopUntilItIsRebuilt"
		unfitTest, changeTest  = "TestAnUnfitChangelogFailsRunBeforeAnythingIsWritten", "TestARunningLoopStopsIfItsTopicsChange"
		eagerTest, trimTest    = "TestAMemberKeepsItsValuesThroughAnEagerRebalance", "TestOnlyRetentionMayDeleteValuesThatHadNotExpiredAtTheLastCommit"
	)
	register(
		tableMutant("no-call-while-restoring", "TestSimulation", schedulerDir+"call.go", "case p.isRestoring, ", "case ").in("internal/loop/scheduler"),
		tableMutant("no-commit-while-restoring", "TestSimulation", schedulerDir+"commit.go", "if p.isRestoring {", "if false {").in("internal/loop/scheduler"),
		tableMutant("high-watermark", "TestARestoreWaitsForValuesBehindAnOpenTransactionWhileOtherPartitionsContinue", "internal/kafka/query/reader.go",
			"request.Latest, request.ReadUncommitted", "request.Latest, request.ReadCommitted"),
		tableMutant("restore-ends-with-its-assignment", "TestARestoreEndsWithItsAssignmentAndDelaysNeitherARebalanceNorAStop", table, "p.cancel()", ""),
		tableMutant("base-is-kept", eagerTest, table, "t.kept[index].base", "nil"),
		tableMutant("kept-base-catches-up", "TestAKeptBaseReadsOnlyWhatAnotherOwnerHasWritten", restore,
			"if has.Next >= 0 ||", "if has.Next >= 0 {\nreturn end, has.Next, nil\n} else if"),
		tableMutant("second-read", "TestAKeptBaseThatHasMissedATombstoneIsReadAgain", restore, "r.doubtedAt = time.Now()\n\t\tr.reset()", "r.doubtedAt = time.Now()"),
		tableMutant("former-leader", "TestAFormerLeadersHighWatermarkIsNoMismatch", restore, "(r.doubtedAt) < doubtFor", "(r.doubtedAt) < 0"),
		tableMutant("former-owner", "TestAFormerOwnerDoesNotReportItsSuccessorsCommitsAsAMismatch", groupDir+"table.go", "if now != began {", "if false && now != began {"),
		tableMutant("check-offset", movedTest, mismatch, "case want.offset != found.offset:", "case false:"),
		tableMutant("check-logged-checkpoint", movedTest, restore, "r.evidence.logged = c", ""),
		tableMutant("check-values", damagedTest, mismatch, "case !e.hasValuesOf(want):", "case false:"),
		tableMutant("check-gaps", "TestAMemberWithoutTheTableThatOnlyClosesAGapIsNoticed", mismatch, "case want.gapsSum != found.gapsSum:", "case false:"),
		tableMutant("check-input", changeTest, mismatch, "case want.isOtherTopic(found.input):", "case false:"),
		tableMutant("check-partitions", "TestGrowingBothTopicsIsAMismatch", mismatch, "case want.partitions != found.partitions:", "case false:"),
		tableMutant("check-clock", "TestAClockThatWasAheadStopsTheLoopAndLosesNoValue", mismatch, "return horizon > time", "return false && horizon > time"),
		tableMutant("input-goes-back", "TestAnInputThatGoesBackIsNotCountedAgain", groupDir+"jumps.go", `&& ms.cfg.Changelog != "":`, "&& false:"),
		tableMutant("accepting-commits", "TestAcceptOffsetsAdoptsATableOnce", schedulerDir+"table.go", "p.committedAt, s.refreshing = time.Time{}, true", "_ = time.Time{}"),
		tableMutant("only-a-read-is-accepted", "TestAcceptOffsetsDoesNotAcceptARestoreThatAChangeHasInterrupted", partition,
			"return err // nothing has been read that could be accepted", "t.cfg.OnAccepted(err); return nil"),
		tableMutant("compaction", unfitTest, topics, "if err == nil && l.configs != nil {", "if false {"),
		tableMutant("equal-partitions", unfitTest, topics, "n > 0 && n != partitions", "false"),
		tableMutant("input-grows", changeTest, changelogDir+"watcher.go", "case now.input.partitions > first.input.partitions:", "case false:"),
		tableMutant("changelog-is-recreated", changeTest, changelogDir+"watcher.go", "case now.changelogID != first", "case false && now.changelogID != first"),
		tableMutant("expired-is-hidden", "TestValuesExpire", storeDir+"writes.go", "|| s.lifetime > 0 &&", "|| false &&"),
		tableMutant("expired-is-freed", "TestValuesExpire", partition, "p.store.Sweep()", ""),
		tableMutant("retention-may-trim", trimTest, restore, "= retention > 0 &&", "= false &&"),
		tableMutant("only-retention-may-trim", trimTest, restore, "e.found.Horizon > retention", "e.found.Horizon > retention/2"),
	)
}

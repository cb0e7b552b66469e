package mutant

func repairMutant(name, test string, edits ...Edit) Mutant {
	return Mutant{Name: "repair-" + name, Edits: edits, Package: "txnsession", Test: "^" + test + "$"}
}

func wideMutant(name, test string, edits ...Edit) Mutant {
	m := repairMutant(name, test, edits...)
	m.Package = "producer"
	return m
}

// Each of these makes an inference too bold. The numbers are those of the list in internal/txn/markerrepair/doc.go.
func init() {
	const (
		admit, check, confirm, entry = "internal/txn/markerrepair/admit.go", "internal/txn/markerrepair/check.go", "internal/txn/markerrepair/confirm.go", "internal/txn/markerrepair/entry.go"
		groups, partitions, previous = "internal/txn/markerrepair/checkgroups.go", "internal/txn/markerrepair/checkpartitions.go", "internal/txn/markerrepair/predecessor.go"
		txn, watcher, whose, session = "internal/txn/markerrepair/txn.go", "internal/txn/markerrepair/watcher.go", "internal/txn/markerrepair/whose.go", "txnsession/lostmarker.go"

		lateWriteTest = "TestLateWriteDoesNotHideALostAbort"
		idleTest      = "TestIdleSessionRepairsLostMarkers"
		wideTest      = "TestWideAbortErasesNoCommitWithALostMarker"
		deadTest      = "TestLoopRepairsTheLostCommitOfADeadMember"
	)
	register(
		repairMutant("1-disruptions-are-ignored", "TestBeginRepairsLostMarkersAfterADisruption", Edit{entry, "e.disruptions != disruptions ||", ""}),
		repairMutant("1-retry-is-admitted", "TestRetriedWriteWaitsForTheRepair", Edit{admit, "!again || retry {", "!again {"}),
		repairMutant("1-rejected-commit-is-no-sign", lateWriteTest, Edit{"txnsession/endtxn.go", "t.foundAborted || c.verdict == Aborted", "false"}),
		repairMutant("1-rejected-write-is-no-sign", lateWriteTest, Edit{"txnsession/fail.go", "s.txn.foundAborted = true", ""}),
		repairMutant("1-old-abort-is-trusted", lateWriteTest, Edit{session, "hidesTimeout := t.tv2() ||", "hidesTimeout :="}),
		repairMutant("1-old-initialize-is-trusted", lateWriteTest, Edit{session, "|| s.state == StateInitializing", ""}),
		repairMutant("2-any-write-ends-the-entry", "TestLateWriteOfAReplacedSessionDoesNotHideItsLostAbort",
			Edit{txn, "len(l.markers) > 0 && l.owner.Value() == t.Handle", "true"}),
		repairMutant("2-timed-out-transaction-heals", "TestTransactionThatHasTimedOutDoesNotJoinALostCommit", Edit{admit, "mayCommit := st", "mayCommit := true || st"}),
		repairMutant("3-settled-entry-is-forgotten", "TestMarkerThatIsLostLateIsRepairedAfterADisruption", Edit{watcher, "case mayWrite &&", "case false &&"}),
		repairMutant("3-missing-replica-is-ignored", "TestMarkerThatWaitsForAReplicaIsWatched", Edit{watcher, "unchecked && !p.InSync", "false"}),
		repairMutant("3-any-broker-is-polled", "TestIdleSessionNoticesABriefOutageOfItsGroupsCoordinator", Edit{watcher, "w.route(waiting)", "w.route(nil)"}),
		repairMutant("3-leader-epoch-is-ignored", "TestLostMarkerOfARecentTransactionIsFound", Edit{watcher, "p.LeaderEpoch != e.leaderEpoch", "false"}),
		repairMutant("4-prepare-counts-as-complete", "TestWriteWaitsForAMarkerThatIsNotWrittenYet", Edit{check, "c.st.IsEnding()", "false"}),
		repairMutant("4-closed-counts-as-complete", "TestTransactionThatCloseLeftOpenIsWatchedUntilItTimesOut", Edit{session, "s.state == StateClosed", "false"}),
		repairMutant("4-own-entries-precede-initialize", "TestWriteWaitsForAMarkerThatIsNotWrittenYet", Edit{check, "!e.inherited || hasBeenWritten", "hasBeenWritten && false"}),
		repairMutant("5-leaderless-topic-is-deleted", idleTest, Edit{partitions, "case !exists &&", "case p.Leader < 0, !exists &&"}),
		repairMutant("6-two-bumps-are-a-failover", idleTest, Edit{"internal/kafka/coordinator/partition.go", "now > then+1", "now > then+2"}),
		repairMutant("7-last-record-counts", lateWriteTest, Edit{txn, "has && !touch.record.precedes(offset)", "has"}),
		repairMutant("7-any-batch-is-the-first", "TestLateWriteIsNotTakenForTheFirstOfAParticipant", Edit{entry, "r.batches <= 1 &&", ""}),
		repairMutant("7-recent-record-outweighs-stable-offset", "TestLostMarkerOfARecentTransactionIsFound", Edit{partitions, "	case e.record.begins(s.stable):\n		return false\n", ""}),
		repairMutant("8-stable-offset-replaces-listing", "TestLostMarkerIsFoundAfterItsFirstRecordIsDeleted", Edit{partitions, "case e.inherited: //", "case true: //"}),
		repairMutant("8-first-old-record-is-stable", "TestSuccessorRepairsWithThePredecessorsOutcome", Edit{partitions, "s.stable >= s.oldBelow", "s.stable >= s.oldBelow-2"}),
		repairMutant("9-survey-outlives-its-epoch", "TestSuccessorDoesNotUseASurveyFromBeforeTheOutage",
			Edit{partitions, "s.leaderEpoch == topic.Partitions[key.Index].LeaderEpoch &&", ""}),
		repairMutant("10-later-epoch-hides-a-loss", "TestLostAbortIsFoundBehindTheNextTransactionsWrite",
			Edit{whose, "case e.record.begins(p.CurrentTxnStartOffset):", "case epoch == e.ident.Epoch && e.record.begins(p.CurrentTxnStartOffset):"}),
		repairMutant("10-unseen-writes-count-as-growth", "TestLostCommitOfWritesThatTheSessionDoesNotSeeIsRepaired", Edit{whose, " && e.lastSeq >= 0", ""}),
		repairMutant("11-one-marker-confirms-the-next", "TestLostAbortOfAnUnacknowledgedWriteIsRepaired", Edit{check, "if !hasNext {", "if !hasNext || true {"}),
		repairMutant("11-own-entry-covers-predecessor", "TestOwnMarkerDoesNotStandForThatOfALaterOwner", Edit{previous, "e.from == l.previous", "true"}),
		repairMutant("12-predecessor-sent-the-same-offsets", "TestSuccessorFindsPendingOffsetsThatItDoesNotSend", Edit{groups, "	if !e.inherited {\n		if pending", "	if true {\n		if pending"}),
		repairMutant("12-applied-offsets-ignore-metadata", "TestLostCommitThatChangesOnlyMetadataIsRepaired",
			Edit{groups, "maps.Equal(committed, e.offsets)", "!e.offsets.exceedsAny(committed)"}),
		repairMutant("13-open-transaction-is-forgotten", "TestTakeoverOnTheSameClientRepairsATransactionThatHasTimedOut", Edit{previous, "l.endOpenLocked(st, nil)", ""}),
		repairMutant("13-one-partition-covers-the-topic", "TestSuccessorChecksEachPartitionThatItAdds",
			Edit{previous, "l.markVisitedLocked(key)", "l.markVisitedLocked(wholeTopic(key.Topic))"}),
		repairMutant("14-leaderless-partition-is-a-failover", "TestPartitionWithoutALeaderCountsAsAnOutage", Edit{"internal/kafka/transport/topicload.go", "t.hasLostLeader(before)", "t.hasLostLeader(before) && false"}),
		repairMutant("14-possible-loss-is-unlikely", "TestPartitionWithoutALeaderCountsAsAnOutage", Edit{admit, "return l.w.tc.OutageSince(e.disruptions)", "return false"}),
		repairMutant("14-listed-commit-is-written", "TestSuccessorDoesNotAbortACommitThatWasInProgressAtTheTakeover",
			Edit{admit, "return true // the coordinator has listed", "return e.verdict == Aborted // the coordinator has listed"}),
		repairMutant("15-repeated-marker-is-written", "TestRepeatedMarkerThatIsLostTooIsRepeatedAgain", Edit{"internal/txn/markerrepair/repair.go", "l.putLocked(key, e)", "delete(l.markers, key)"}),
		repairMutant("16-any-commit-is-a-repair", deadTest, Edit{"internal/txn/markerrepair/orphans.go", "int64(st.TimeoutMillis) == timeout.Milliseconds() &&", ""}),
		repairMutant("16-open-transaction-is-brief", deadTest, Edit{"internal/txn/markerrepair/requests.go", "stable[p] >= ends[p]", "stable[p] >= ends[p]-10"}),
		repairMutant("17-dead-broker-ignores-the-check", "TestCheckOutlastsADeadBroker", Edit{check, " && c.responds(ctx, f.node)", ""}),
		repairMutant("17-unknown-release-is-unaffected", "TestRepairRunsUntilEveryBrokerHasResponded", Edit{"internal/kafka/transport/affected.go", "return unknown || rs", "return unknown && false || rs"}),
		wideMutant("18-failed-poll-confirms", "TestFailedPollConfirmsNoMarker", Edit{confirm, "if !isComplete {", "if !isComplete && false {"}),
		wideMutant("18-leader-is-enough", wideTest, Edit{confirm, "!coordinator.MayHaveLostLeader(e.leaderEpoch, p.LeaderEpoch)", "coordinator.MayHaveLostLeader(-1, 0)"}),
		wideMutant("18-leader-epoch-is-enough", wideTest, Edit{confirm, "case p.Leader >= 0 && ", "case "}),
		repairMutant("19-next-marker-is-the-transactions", "TestOutcomeBeforeTV2IgnoresAMarkerThatFollowsAnOutage", Edit{"txnsession/witness.go", "case !commitBumps && mayFollowLoss():", "case false:"}),
	)
}

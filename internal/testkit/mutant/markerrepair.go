package mutant

// repairMutant makes one inference of the marker repair too bold. The test is one of package txnsession's.
func repairMutant(name, test string, edits ...Edit) Mutant {
	return Mutant{Name: name, Edits: edits, Package: "txnsession", Test: "^" + test + "$"}
}

// The inferences are numbered as in internal/txn/markerrepair/doc.go.
func init() {
	const (
		dir = "internal/txn/markerrepair/"

		admit, check, confirm, entry = dir + "admit.go", dir + "check.go", dir + "confirm.go", dir + "entry.go"
		groups, partitions, previous = dir + "checkgroups.go", dir + "checkpartitions.go", dir + "predecessor.go"
		txn, watcher, whose, session = dir + "txn.go", dir + "watcher.go", dir + "whose.go", "txnsession/lostmarker.go"

		lateWriteTest = "TestLateWriteDoesNotHideALostAbort"
		idleTest      = "TestIdleSessionRepairsLostMarkers"
		wideTest      = "TestWideAbortErasesNoCommitWithALostMarker"
		deadTest      = "TestLoopRepairsTheLostCommitOfADeadMember"
	)
	register(
		// Inference 1: there was no disruption, so there was no outage.
		repairMutant("markerrepair/checks-no-marker-after-a-disruption", "TestBeginRepairsLostMarkersAfterADisruption",
			Edit{entry, "e.disruptions != disruptions ||", ""}),
		repairMutant("markerrepair/admits-a-retried-write-without-a-check", "TestRetriedWriteWaitsForTheRepair",
			Edit{admit, "!hasTouched || retry {", "!hasTouched {"}),
		repairMutant("markerrepair/misses-an-abort-that-a-rejected-commit-reveals", lateWriteTest,
			Edit{"txnsession/end_finish.go", "t.foundAborted || c.verdict == Aborted", "false"}),
		repairMutant("markerrepair/misses-an-abort-that-a-rejected-write-reveals", lateWriteTest,
			Edit{"txnsession/session_fail.go", "s.txn.foundAborted = true", ""}),
		repairMutant("markerrepair/assumes-no-timeout-if-a-tv2-abort-succeeds", lateWriteTest,
			Edit{session, "hidesTimeout := t.tv2() ||", "hidesTimeout :="}),
		repairMutant("markerrepair/assumes-no-timeout-if-initialize-succeeds", lateWriteTest, Edit{session, "|| s.state == StateInitializing", ""}),

		// Inference 2: the leader has accepted the next transaction's write.
		repairMutant("markerrepair/forgets-a-marker-after-a-write-of-a-replaced-session", "TestLateWriteOfAReplacedSessionDoesNotHideItsLostAbort",
			Edit{txn, "len(l.markers.byKey) > 0 && l.owner.is(t.Handle)", "true"}),
		repairMutant("markerrepair/lets-a-timed-out-transaction-join-a-lost-commit", "TestTransactionThatHasTimedOutDoesNotJoinALostCommit",
			Edit{admit, "mayCommit := st", "mayCommit := true || st"}),

		// Inference 3: nothing has changed for 20 s.
		repairMutant("markerrepair/forgets-the-last-marker-of-an-idle-session", "TestMarkerThatIsLostLateIsRepairedAfterADisruption",
			Edit{watcher, "case mayWrite &&", "case false &&"}),
		repairMutant("markerrepair/forgets-a-marker-that-waits-for-a-replica", "TestMarkerThatWaitsForAReplicaIsWatched",
			Edit{watcher, "isComparable && !p.InSync", "false"}),
		repairMutant("markerrepair/polls-any-broker-instead-of-the-group-coordinator", "TestIdleSessionNoticesABriefOutageOfItsGroupsCoordinator",
			Edit{watcher, "w.route(polled)", "w.route(nil)"}),
		repairMutant("markerrepair/idle-session-ignores-a-new-leader-epoch", "TestLostMarkerOfARecentTransactionIsFound",
			Edit{watcher, "p.LeaderEpoch != e.leaderEpoch", "false"}),

		// Inference 4: the transaction is complete.
		repairMutant("markerrepair/takes-a-transaction-that-is-still-ending-for-complete", "TestWriteWaitsForAMarkerThatIsNotWrittenYet",
			Edit{check, "c.st.IsEnding()", "false"}),
		repairMutant("markerrepair/takes-a-transaction-that-close-left-open-for-complete", "TestTransactionThatCloseLeftOpenIsWatchedUntilItTimesOut",
			Edit{session, "s.state == StateClosed", "false"}),
		repairMutant("markerrepair/takes-transactions-since-initialize-for-complete", "TestWriteWaitsForAMarkerThatIsNotWrittenYet",
			Edit{check, "!e.inherited || hasBeenWritten", "hasBeenWritten && false"}),

		// Inference 5: the topic is deleted.
		repairMutant("markerrepair/takes-a-leaderless-partition-for-deleted", idleTest,
			Edit{partitions, "case !exists &&", "case p.Leader < 0, !exists &&"}),

		// Inference 6: the leader epoch has advanced less than twice.
		repairMutant("markerrepair/takes-two-leader-epoch-bumps-for-a-direct-failover", idleTest,
			Edit{"internal/kafka/coordinator/partition.go", "now > then+1", "now > then+2"}),

		// Inference 7: the transaction's first batch is from one of the last two leader epochs.
		repairMutant("markerrepair/remembers-the-last-offset-of-a-transaction-instead-of-the-first", lateWriteTest,
			Edit{txn, "has && !touch.record.precedes(offset)", "has"}),
		repairMutant("markerrepair/takes-a-later-batch-for-the-first-of-its-transaction", "TestLateWriteIsNotTakenForTheFirstOfAParticipant",
			Edit{entry, "r.batches <= 1 &&", ""}),
		repairMutant("markerrepair/ignores-a-stable-offset-that-is-stuck-at-a-recent-transaction", "TestLostMarkerOfARecentTransactionIsFound",
			Edit{partitions, "	case e.record.begins(s.stable):\n		return false\n", ""}),

		// Inference 8: the last stable offset is past the transaction.
		repairMutant("markerrepair/trusts-the-stable-offset-instead-of-listing-producers", "TestLostMarkerIsFoundAfterItsFirstRecordIsDeleted",
			Edit{partitions, "case e.inherited: //", "case true: //"}),
		repairMutant("markerrepair/trusts-a-stable-offset-that-is-two-records-short", "TestSuccessorRepairsWithThePredecessorsOutcome",
			Edit{partitions, "s.stable >= s.oldBelow", "s.stable >= s.oldBelow-2"}),

		// Inference 9: a survey holds for all IDs during its leader epoch.
		repairMutant("markerrepair/reuses-a-check-from-an-earlier-leader-epoch", "TestSuccessorDoesNotUseASurveyFromBeforeTheOutage",
			Edit{partitions, "s.leaderEpoch == topic.Partitions[key.Index].LeaderEpoch &&", ""}),

		// Inference 10: the producer's open transaction is a later one.
		repairMutant("markerrepair/misses-a-lost-marker-behind-a-write-of-a-later-epoch", "TestLostAbortIsFoundBehindTheNextTransactionsWrite",
			Edit{whose, "case e.record.begins(p.CurrentTxnStartOffset):", "case epoch == e.ident.Epoch && e.record.begins(p.CurrentTxnStartOffset):"}),
		repairMutant("markerrepair/takes-writes-that-the-session-did-not-see-for-a-later-transaction",
			"TestLostCommitOfWritesThatTheSessionDoesNotSeeIsRepaired",
			Edit{whose, " && e.lastSeq >= 0", ""}),

		// Inference 11: a marker shows nothing about a later transaction.
		repairMutant("markerrepair/one-marker-confirms-later-transactions-too", "TestLostAbortOfAnUnacknowledgedWriteIsRepaired",
			Edit{check, "if !hasNext {", "if !hasNext || true {"}),
		repairMutant("markerrepair/own-marker-stands-for-that-of-a-later-owner", "TestOwnMarkerDoesNotStandForThatOfALaterOwner",
			Edit{previous, "e.from == l.takeover.previous", "true"}),

		// Inference 12: the offsets are not pending, or the group has them.
		repairMutant("markerrepair/assumes-that-the-predecessor-sent-the-same-offsets", "TestSuccessorFindsPendingOffsetsThatItDoesNotSend",
			Edit{groups, "	if !e.inherited {\n		if pending", "	if true {\n		if pending"}),
		repairMutant("markerrepair/ignores-metadata-when-comparing-committed-offsets", "TestLostCommitThatChangesOnlyMetadataIsRepaired",
			Edit{groups, "maps.Equal(committed, e.offsets)", "!e.offsets.exceedsAny(committed)"}),

		// Inference 13: the ledger has the markers of the ID's last transaction, or has looked for them.
		repairMutant("markerrepair/takeover-forgets-the-open-transaction-of-the-replaced-session",
			"TestTakeoverOnTheSameClientRepairsATransactionThatHasTimedOut",
			Edit{previous, "l.endOpenLocked(st, nil)", ""}),
		repairMutant("markerrepair/checks-one-partition-for-the-whole-topic", "TestSuccessorChecksEachPartitionThatItAdds",
			Edit{previous, "l.takeover.visited.add(key)", "l.takeover.visited.add(wholeTopic(key.Topic))"}),

		// Inference 14: another producer's transaction is the likelier cause.
		repairMutant("markerrepair/notes-no-outage-when-a-partition-loses-its-leader", "TestPartitionWithoutALeaderCountsAsAnOutage",
			Edit{"internal/kafka/transport/topicload.go", "t.hasLostLeader(before)", "t.hasLostLeader(before) && false"}),
		repairMutant("markerrepair/dismisses-a-possible-loss-despite-an-outage", "TestPartitionWithoutALeaderCountsAsAnOutage",
			Edit{admit, "return l.w.tc.OutageSince(e.disruptions)", "return false"}),
		repairMutant("markerrepair/dismisses-a-possible-loss-of-a-commit-in-progress-at-the-takeover",
			"TestSuccessorDoesNotAbortACommitThatWasInProgressAtTheTakeover",
			Edit{admit, "return true // the coordinator has listed", "return e.verdict == Aborted // the coordinator has listed"}),

		// Inference 15: the marker of an empty transaction is expected like any other.
		repairMutant("markerrepair/assumes-that-a-repeated-marker-cannot-be-lost", "TestRepeatedMarkerThatIsLostTooIsRepeatedAgain",
			Edit{"internal/txn/markerrepair/repair.go", "l.putLocked(key, e)", "delete(l.markers.byKey, key)"}),

		// Inference 16: no transaction stays open, or another process has repeated a dead member's commit.
		repairMutant("markerrepair/takes-any-commit-for-a-repair-by-another-process", deadTest,
			Edit{"internal/txn/markerrepair/orphans.go", "int64(st.TimeoutMillis) == timeout.Milliseconds() &&", ""}),
		repairMutant("markerrepair/overlooks-an-open-transaction-near-the-end-of-the-log", deadTest,
			Edit{"internal/txn/markerrepair/requests.go", "stable[p] >= ends[p]", "stable[p] >= ends[p]-10"}),

		// Inference 17: no broker runs an affected release, or one that works does not respond to the check.
		repairMutant("markerrepair/gives-up-the-check-while-a-broker-is-down", "TestCheckOutlastsADeadBroker",
			Edit{check, " && c.responds(ctx, f.node)", ""}),
		repairMutant("markerrepair/assumes-that-a-silent-broker-runs-an-unaffected-release", "TestRepairRunsUntilEveryBrokerHasResponded",
			Edit{"internal/kafka/transport/affected.go", "return unknown || rs", "return unknown && false || rs"}),

		// Inference 18: inferences 4 and 6 hold at the coordinator's broker.
		repairMutant("markerrepair/confirms-markers-after-a-failed-poll", "TestFailedPollConfirmsNoMarker",
			Edit{confirm, "if !isComplete {", "if !isComplete && false {"}).in("producer"),
		repairMutant("markerrepair/confirms-a-marker-whatever-the-leader-epoch", wideTest,
			Edit{confirm, "!coordinator.MayHaveLostLeader(e.leaderEpoch, p.LeaderEpoch)", "coordinator.MayHaveLostLeader(-1, 0)"}).in("producer"),
		repairMutant("markerrepair/confirms-a-marker-in-a-leaderless-partition", wideTest,
			Edit{confirm, "case p.Leader >= 0 && ", "case "}).in("producer"),

		// Inference 19: the next marker after a transaction's witness is that transaction's.
		repairMutant("markerrepair/reads-the-outcome-from-a-marker-that-follows-an-outage", "TestOutcomeBeforeTV2IgnoresAMarkerThatFollowsAnOutage",
			Edit{"txnsession/outcome_marker.go", "case !commitBumps && mayFollowLoss():", "case false:"}),
	)
}

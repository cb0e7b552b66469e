package mutant

// flowMutant removes one rule of txnloop's flow control. The test is one of the scheduler's.
func flowMutant(name, test, file, old, replacement string) Mutant {
	const dir = "internal/loop/scheduler"
	return Mutant{Name: name, Edits: []Edit{{dir + "/" + file, old, replacement}}, Package: dir, Test: "^" + test + "$"}
}

// This is the list of all rules. One that no test needs must be deleted.
func init() {
	const (
		congestion, admission, quota, policy = "congestion.go", "admission.go", "bufferquota.go", "consumerpolicy.go"
		turns, slowCalls, keyLead, yield     = "turns.go", "slowcalls.go", "keylead.go", "yield.go"
		fetchPause                           = "fetchpause.go"

		loop, scorecard = "txnloop", "txnloop/internal/scorecard"

		onceTest, yieldTest = "TestBacklogsAreFetchedOnceAndInTurn", "TestFailingAndHotPartitionsGiveUpTheirPlace"
		standstillTest      = "TestNoBacklogStandsStillForFiveMinutes"
		longYieldTest       = "TestPartitionsThatYieldForLongLeaveTheirRoomToOthers"
		ownTimeTest         = "TestQuickBacklogIsChargedOnlyItsOwnTime"
		heapTest            = "TestLiveHeapStaysWithinTheDocumentedLimit"
		burstsTest          = "TestBurstsOnManyPartitionsTakeBoundedMemory"
		freedTest           = "TestDroppedArrivalsFreeTheirMemory"
		slowTopicTest       = "TestTopicThatTurnsSlowDelaysNoOtherTopic"
		fastTest            = "TestOnlyASlowMemberIsCongestedByResponsesThatLastUnderASecond"
	)
	register(
		// When a member is congested: congestion.go.
		flowMutant("flow/never-congested-by-waiting-records", slowTopicTest, congestion, "|| s.hasWaitedSince(s.congestion.checkedSeq)", ""),
		flowMutant("flow/never-congested-by-a-backlog-in-the-source", onceTest,
			congestion, "isSourceStale := s", "isSourceStale := false && s"),
		flowMutant("flow/fast-member-is-congested-as-early-as-a-slow-one", fastTest, congestion, "if c.isFast(maxBytes)", "if false"),

		// Which partitions are fetched: admission.go.
		flowMutant("flow/keeps-fetching-a-partition-whose-fetched-records-wait", "TestScripts",
			admission, "case len(p.arrivals.batches) > 0:", "case false:"),
		flowMutant("flow/partition-that-keeps-up-competes-with-backlogs-for-fetches", "TestWhichPartitionsAreFetchedWithoutRoom",
			admission, "|| a.keepsUp(p)", ""),
		flowMutant("flow/small-backlogs-wait-behind-large-ones-to-be-fetched", "TestWhichPartitionsAreFetchedWithoutRoom",
			admission, "for len(backlogs) > 0 &&", "for false &&"),
		flowMutant("flow/fetches-backlogs-for-which-there-is-no-room", onceTest, admission, "if freeBytes >= 0", "if true"),
		flowMutant("flow/backlog-loses-its-turn-to-fetch-after-any-record", "TestQuickBacklogKeepsItsPlaceAmongSlowOnes",
			admission, "turnRecords) > turn", "turnRecords) > 0*turn"),
		flowMutant("flow/backlog-that-gets-no-records-keeps-its-turn-to-fetch", "TestBacklogsThatGetNoRecordsGiveUpTheirPlace",
			admission, "case hasRoomForSilent &&", "case false && hasRoomForSilent &&"),
		flowMutant("flow/failing-partition-never-gives-up-fetched-records", yieldTest, yield, "isStuck := p.failing > 0 ||", "isStuck :="),
		flowMutant("flow/partition-stuck-on-a-hot-key-never-gives-up-fetched-records", yieldTest,
			yield, "a.congestion.isStarved()", "false"),
		flowMutant("flow/keeps-fetched-bursts-beyond-the-memory-limit", burstsTest,
			admission, "for a.arrivals.bytes > tolerated", "for false && a.arrivals.bytes > tolerated"),
		flowMutant("flow/batch-array-keeps-dropped-records-in-memory", freedTest, "arrivals.go", "clear(b.Records)", ""),
		flowMutant("flow/never-lists-end-offsets-to-find-unfetched-backlogs", onceTest,
			admission, "isNeeded := a.unlistedBytes", "isNeeded := false && a.unlistedBytes"),

		// How much a backlog gets, and how long it waits: admission.go and yield.go.
		flowMutant("flow/parts-never-shrink", "TestSmallPartsLetAllBacklogsRunWithoutFetchingAgain", admission, "if a.backlogs == 0", "if true"),
		flowMutant("flow/parts-grow-with-each-yield", "TestHotPartitionsYieldOnlyOnce", admission, "a.yielded++", ""),
		flowMutant("flow/parts-leave-room-for-failing-partitions", longYieldTest, yield, "p.failing == 0 && recordTime", "recordTime"),
		flowMutant("flow/parts-leave-room-for-unmeasured-partitions", longYieldTest, yield, " && recordTime > 0", ""),
		flowMutant("flow/parts-leave-room-for-slow-keys", longYieldTest, yield, "< maxReservation", "< 1000*maxReservation"),
		flowMutant("flow/no-backlog-is-ever-overdue", standstillTest, yield, "if isStarved &&", "if false && isStarved &&"),
		flowMutant("flow/every-backlog-is-overdue", "TestBacklogsThatWaitLessAreFetchedOnce", yield, ">= a.patienceOf", ">= 0*a.patienceOf"),
		flowMutant("flow/overdue-backlog-ignores-the-turns-before-its-own", "TestBacklogsThatBeginTogetherStandStillNoLonger", yield, " - a.turns.timeOfTurns(a.backlogs)", ""),
		flowMutant("flow/new-backlog-waits-as-long-as-others", "TestNewBacklogsInALongLineGetTheirFirstCallsSoon", yield, "min(patience, firstPatience)", "patience"),
		flowMutant("flow/quick-backlog-waits-in-a-long-line", "TestQuickBacklogDoesNotWaitInALongLine", yield, "return 0", "return patience"),
		flowMutant("flow/quick-burst-counts-as-a-backlog", "TestQuickBurstsDoNotWaitForTheTurnsOfBacklogs", turns, "isQuickBurst := t", "isQuickBurst := false && t"),
		flowMutant("flow/fast-member-gets-small-responses", "TestOnlyAFastMemberAllowsLargeResponses", policy, "s.congestion.outrunsResponses", "false"),
		flowMutant("flow/one-slow-call-keeps-backlogs-overdue", "TestOneSlowCallCausesNoLastingRefetches", slowCalls, "sc.recent = 0", ""),
		flowMutant("flow/results-take-no-room", heapTest, "buffer.go", "b.bytes + b.calls", "b.bytes").in(scorecard),
		flowMutant("flow/slow-call-copies-the-whole-buffer", heapTest, "calldone.go", "s.shrinkCallsIfCut(c)", "").in(scorecard),
		flowMutant("flow/backlog-loses-its-place-while-it-is-fetched", ownTimeTest, turns, "if p.lag() == 0", "if true"),
		flowMutant("flow/turn-is-charged-the-whole-of-a-mixed-call", "TestMixedCallIsDividedByTheSpeedsOfItsPartitions", turns, "used += own.took", "used += took"),
		flowMutant("flow/quick-backlog-gets-shorter-turns", ownTimeTest, turns, "min(t.longestTurn(),", "min(callTurnTime,"),
		flowMutant("flow/results-keep-their-responses-in-memory", heapTest, policy, "if s.detachesEarly()", "if false").in(scorecard),

		// How the buffer is divided: bufferquota.go.
		flowMutant("flow/partition-with-enough-work-keeps-filling-the-buffer", "TestBusyPartitionKeepsUpBesideABacklogAndManyIdleOnes",
			quota, "|| q.hasBacklogQuota(p, limits)", ""),
		flowMutant("flow/blocked-partitions-exceed-their-share-of-a-tight-buffer", "TestScripts", quota, "exceedsBase && limits.isTight ||", ""),
		flowMutant("flow/never-trims-a-blocked-partition-to-its-share", "TestTenants", quota, "if exceedsBase && limits.mustTrim", "if false"),
		flowMutant("flow/slow-key-takes-more-than-half-of-the-buffer", "TestScripts", quota, "mayCrowdOutOthers := q", "mayCrowdOutOthers := false && q"),
		flowMutant("flow/fetches-on-while-a-quick-partition-is-large", "TestFastBacklogDoesNotWaitForAFetchOfAQuietPartition",
			policy, "|| cp.s.quota.anyExpectsRoomSoon()", "").in(loop),
		flowMutant("flow/slow-key-stops-all-fetches", "TestOutputBehindASlowKeyLeavesRoomForOthers", quota, "!q.isRationing() && p.failing", "p.failing"),
		flowMutant("flow/polls-a-whole-buffer-of-records-while-congested", "TestScorecard",
			policy, "s.cfg.MaxBytes/256", "s.cfg.MaxBytes").in(scorecard),

		// Which partition the next call serves: turns.go and slowcalls.go.
		flowMutant("flow/partition-with-the-least-work-does-not-go-first", slowTopicTest, turns, "+ int64(t.workOf(p))", ""),
		flowMutant("flow/partition-over-its-quota-counts-as-keeping-up", "TestBacklogOutsideTheBufferDoesNotKeepUp",
			turns, "hasWorkOutside := ", "hasWorkOutside := false && "),
		flowMutant("flow/partition-of-unknown-speed-waits-among-the-backlogs", slowTopicTest, turns, "case isUnknown:", "case isUnknown && false:"),
		flowMutant("flow/trickling-partition-does-not-go-before-bursts", "TestPartitionWhoseRecordsTrickleInGoesBeforeBursts",
			turns, "p.queued / max(1, p.turns.batches)", "p.queued"),
		flowMutant("flow/trusts-the-other-partitions-of-a-topic-that-turns-slow", slowTopicTest, turns, "t.doubtTopic(p, partitions)", ""),
		flowMutant("flow/backlog-loses-its-turn-after-every-call", "TestBacklogsShareTimeRatherThanCalls", turns, "p.turns.used >= t.turnLimit(len(partitions))", "true"),
		flowMutant("flow/slow-backlog-can-take-all-concurrent-calls", "TestBacklogsShareTheConcurrentCalls", turns, "*perCall", "*perCall*0"),
		flowMutant("flow/backlog-starves-behind-partitions-that-keep-up", "TestBacklogGetsCallsBesidePartitionsThatTakeAllTime",
			turns, "now.Sub(t.rotatedAt) <= SlowCall", "true"),
		flowMutant("flow/partition-with-rejected-output-keeps-its-turn", "TestScripts", turns, "p.turns.hasFailed = true\n\tt.end(p)", ""),
		flowMutant("flow/blames-a-slow-call-on-every-partition-in-it", "TestMixedCallIsDividedByTheSpeedsOfItsPartitions",
			turns, "isBlamed := !c", "isBlamed := true || !c"),
		flowMutant("flow/fills-up-a-quick-call-from-a-slow-backlog", slowTopicTest, slowCalls, "return isQuick", "return false && isQuick"),
		flowMutant("flow/keeps-shortening-calls-that-have-a-fixed-cost", "TestCallsOfAFixedCostStayFull",
			slowCalls, "sc.misjudged >= maxMisjudged", "false"),
		flowMutant("flow/backlog-delays-the-bisection-of-a-failed-batch", "TestScripts", slowCalls, "mayBeSlow := t.slow.took > 0", "mayBeSlow := false"),
		flowMutant("flow/healthy-partition-waits-for-two-slow-failures-in-a-row", "TestFailingSharePartitionDelaysNoOther",
			slowCalls, "wasUndone && took >= SlowCall", "false").in(loop),

		// When a member that has caught up pauses between fetches: fetchpause.go.
		flowMutant("flow/fetches-for-each-record-during-a-commit", "TestScripts", fetchPause, "return !s.clock.dueOrWake(s.commitPauseEnd())", "return false"),
		flowMutant("flow/fetches-for-each-record-of-a-waiting-batch", "TestScripts", fetchPause, "return !s.clock.dueOrWake(s.batchPauseEnd())", "return false"),
		flowMutant("flow/pauses-until-the-commit-ends", "TestScripts", fetchPause, "|| !s.destination.endBeganAt.IsZero()", ""),
		flowMutant("flow/pauses-beside-a-backlog", "TestScripts", fetchPause, "p.lag() > 0", "false"),
		flowMutant("flow/pauses-although-endtxn-is-quick", "TestScripts", fetchPause, "- 2*fp.roundTrip", ""),
		flowMutant("flow/pauses-although-a-call-is-slow", "TestScripts", fetchPause, "- fp.longestCall", ""),
		flowMutant("flow/pauses-although-the-handler-is-busy", "TestScripts", fetchPause, "case fp.callTime == 0:", "case true:"),
		flowMutant("flow/pauses-although-calls-have-no-output", "TestScripts", fetchPause, "if fp.hasOutput {", "if true {"),
		flowMutant("flow/pauses-long-after-the-last-output", "TestScripts", fetchPause, "fp.hasOutput = false", ""),
		flowMutant("flow/pauses-for-less-than-two-round-trips", "TestScripts", fetchPause, "&& length >= 2*(fp.roundTrip+minFetchPause)", ""),
		flowMutant("flow/pauses-until-the-records-are-needed", "TestScripts", fetchPause, "timeLeft/2", "timeLeft"),

		// How far calls run ahead of a slow key: keylead.go.
		flowMutant("flow/other-keys-run-ahead-of-a-bottleneck-key-without-limit", "TestOneSlowCallDoesNotEndADrain",
			keyLead, "if bottleneck == nil", "if true"),
		flowMutant("flow/key-with-few-records-holds-up-other-keys", "TestKeyThatOccursTwiceDelaysNoNewRecord", keyLead, "before >= minChain &&", ""),
		flowMutant("flow/failing-key-holds-up-other-keys", "TestFailingKeyHoldsUpNoOther", keyLead, "k.failing == 0 &&", ""),
		flowMutant("flow/key-that-has-ended-holds-up-other-keys", "TestKeyThatHasEndedHoldsUpNoOther",
			keyLead, "hasEnded := p", "hasEnded := false && p"),
		flowMutant("flow/key-that-catches-up-holds-up-other-keys", "TestKeyThatCatchesUpHoldsUpNoOther",
			keyLead, "catchesUp := othersTake", "catchesUp := false && othersTake"),
		flowMutant("flow/bottleneck-keys-wait-for-each-other", "TestBottlenecksDoNotWaitForEachOther", keyLead, "return k != nil", "return false"),
		flowMutant("flow/other-keys-run-ahead-while-a-slow-key-is-in-its-first-call", "TestOtherKeysDoNotRunAwayFromASlowOne",
			keyLead, "if isLeftBehind", "if false && isLeftBehind").in(loop),
	)
}

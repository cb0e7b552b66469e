package mutant

// flowMutant removes one rule of txnloop's flow control. The test is one of the scheduler's.
func flowMutant(name, test, file, old, replacement string) Mutant {
	const dir = "internal/loop/scheduler"
	return Mutant{Name: "flow-" + name, Edits: []Edit{{dir + "/" + file, old, replacement}}, Package: dir, Test: "^" + test + "$"}
}

func (m Mutant) in(pkg string) Mutant {
	m.Package = pkg
	return m
}

// This is the list of all rules. One that no test needs must be deleted.
func init() {
	const (
		congestion, admission, quota, policy = "congestion.go", "admission.go", "bufferquota.go", "consumerpolicy.go"
		turns, slowCalls, keyLead            = "turns.go", "slowcalls.go", "keylead.go"

		loop, scorecard = "txnloop", "txnloop/internal/scorecard"

		onceTest, yieldTest = "TestBacklogsAreFetchedOnceAndInTurn", "TestFailingAndHotPartitionsGiveUpTheirPlace"
		burstsTest          = "TestBurstsOnManyPartitionsTakeBoundedMemory"
		freedTest           = "TestDroppedArrivalsFreeTheirMemory"
		slowTopicTest       = "TestTopicThatTurnsSlowDelaysNoOtherTopic"
		fastTest            = "TestFastMemberStopsRationingAfterOneSlowCall"
	)
	register(
		flowMutant("congestion-records-wait", slowTopicTest, congestion, "|| s.hasWaitedSince(s.checkedSeq)", ""),
		flowMutant("congestion-source-is-stale", onceTest, congestion, "s.isCongested = s.isSourceStale() ||", "s.isCongested ="),
		flowMutant("congestion-fast-member-waits-longer", fastTest, congestion, "&& !s.isFast()", ""),

		flowMutant("admission-arrivals-close-the-gate", "TestSmallBacklogsDoNotWaitForLargeOnes", admission, "case len(p.arrivals) > 0:", "case false:"),
		flowMutant("admission-keeping-up-opens-it", burstsTest, admission, "|| a.lagBytes(p) <= s.quota.equalShare()", ""),
		flowMutant("admission-smallest-backlogs-first", "TestSmallBacklogsDoNotWaitForLargeOnes", admission, "for len(backlogs) > 0 &&", "for false &&"),
		flowMutant("admission-only-what-fits", onceTest, admission, "room -= need; room >= 0", "room -= need; true"),
		flowMutant("admission-turn-is-timed", "TestQuickBacklogKeepsItsPlaceAmongSlowOnes", admission, "(p.turnRecords) > turn", "(p.turnRecords) > 0*turn"),
		flowMutant("admission-turn-ends-in-silence", "TestBacklogsThatGetNoRecordsGiveUpTheirPlace", admission, "isSilent := p.gate", "isSilent := false && p.gate"),
		flowMutant("admission-failing-partition-yields", yieldTest, admission, "isStuck := p.failing > 0 ||", "isStuck :="),
		flowMutant("admission-hot-partition-yields", yieldTest, admission, "a.s.idleChecks >= starvedChecks", "false"),
		flowMutant("admission-excess-is-dropped", burstsTest, admission, "for arrivals.bytes > a.limit()", "for false && arrivals.bytes > a.limit()"),
		flowMutant("admission-dropped-copies-are-freed", freedTest, admission, "\tp.detachAgain()\n", ""),
		flowMutant("admission-dropped-records-are-freed", freedTest, "arrivals.go", "clear(b.Records)", ""),
		flowMutant("admission-ends-are-listed", onceTest, admission, "must := a.unlistedBytes", "must := false && a.unlistedBytes"),

		flowMutant("quota-portion", "TestBusyPartitionKeepsUpBesideABacklogAndManyIdleOnes", quota, "hasPortion := q", "hasPortion := false && q"),
		flowMutant("quota-equal-share-when-tight", "TestScripts", quota, "overShare && isTight ||", ""),
		flowMutant("quota-trim", "TestTenants", quota, "if overShare && isOver", "if false && isOver"),
		flowMutant("quota-half-for-a-slow-key", "TestScripts", quota, "return s.cfg.Ordering == ByKey", "return false"),
		flowMutant("quota-polls-are-small", "TestScorecard", policy, "s.cfg.MaxBytes/256", "s.cfg.MaxBytes").in(scorecard),

		flowMutant("turns-least-work-first", slowTopicTest, turns, "+ int64(t.workOf(p))", ""),
		flowMutant("turns-full-quota-is-a-backlog", "TestBacklogOutsideTheBufferDoesNotKeepUp", turns, "p.hasFailed || p.exceedsQuota()", "p.hasFailed"),
		flowMutant("turns-unknown-speed-before-backlogs", slowTopicTest, turns, "case isUnknown:", "case isUnknown && false:"),
		flowMutant("turns-trickle-first", "TestPartitionWhoseRecordsTrickleInGoesBeforeBursts", turns, "p.queued/max(1, p.batches)", "p.queued"),
		flowMutant("turns-slow-topic-is-doubted", slowTopicTest, turns, "t.doubtTopic(p, partitions)", ""),
		flowMutant("turns-are-timed", "TestBacklogsShareTimeRatherThanCalls", turns, "p.used >= turnTime", "true"),
		flowMutant("turns-fewest-calls-first", "TestBacklogsShareTheConcurrentCalls", turns, "*perCall", "*perCall*0"),
		flowMutant("turns-none-starves", "TestBacklogGetsCallsBesidePartitionsThatTakeAllTime", turns, "now.Sub(t.rotatedAt) <= SlowCall", "true"),
		flowMutant("turns-rejected-output-ends-one", "TestScripts", turns, "p.hasFailed = true\n\tt.end(p)", ""),
		flowMutant("turns-mixed-call-blames-the-unfinished", "TestSlowCallOfOthersMakesNoBacklogOfAQuickPartition", turns, "isBlamed := !c", "isBlamed := true || !c"),
		flowMutant("turns-short-call", slowTopicTest, slowCalls, "return isQuick", "return false && isQuick"),
		flowMutant("turns-fixed-cost-keeps-calls-full", "TestCallsOfAFixedCostStayFull", slowCalls, "s.misjudged >= maxMisjudged", "false"),
		flowMutant("turns-backlog-waits-for-bisection", "TestScripts", slowCalls, "return t.slow.took > 0", "return false"),
		flowMutant("turns-no-two-slow-failures", "TestFailingSharePartitionDelaysNoOther", slowCalls, "wasUndone && took >= SlowCall", "false").in(loop),

		flowMutant("lead-is-limited", "TestOneSlowCallDoesNotEndADrain", keyLead, "if bottleneck == nil", "if true"),
		flowMutant("lead-passes-a-short-chain", "TestKeyThatOccursTwiceDelaysNoNewRecord", keyLead, "before >= minChain &&", ""),
		flowMutant("lead-passes-a-failing-key", "TestFailingKeyHoldsUpNoOther", keyLead, "k.failing == 0 &&", ""),
		flowMutant("lead-passes-an-ended-key", "TestKeyThatHasEndedHoldsUpNoOther", keyLead, "hasEnded := p", "hasEnded := false && p"),
		flowMutant("lead-passes-a-key-that-catches-up", "TestKeyThatCatchesUpHoldsUpNoOther", keyLead, "catchesUp := othersTake", "catchesUp := false && othersTake"),
		flowMutant("lead-holds-no-rival", "TestBottlenecksDoNotWaitForEachOther", keyLead, "return k != nil", "return false"),
		flowMutant("lead-times-a-first-call", "TestOtherKeysDoNotRunAwayFromASlowOne", keyLead, "if isLeftBehind", "if false && isLeftBehind").in(loop),
	)
}

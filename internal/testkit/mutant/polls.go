package mutant

// pollsMutant breaks the tracking of an application's polls. The test is one of package polls.
func pollsMutant(name, test string, edit Edit) Mutant {
	return Mutant{Name: name, Edits: []Edit{edit}, Package: "internal/txn/polls", Test: "^" + test + "$"}
}

func init() {
	const (
		history = "internal/txn/polls/history.go"
		runs    = "internal/txn/polls/runs.go"
		skipped = "internal/txn/polls/skipped.go"
	)
	register(
		pollsMutant("polls/keeps-the-history-of-a-collected-consumer", "TestHistoryIsCollectedWithItsConsumer", Edit{history, "histories.Delete(key)", ""}),
		pollsMutant("polls/finds-a-history-for-every-consumer", "TestOnlyATrackedConsumerHasAHistory", Edit{history, "return nil", "return new(History)"}),

		pollsMutant("polls/trusts-the-generation-of-a-static-member", "TestOnlyAConsumerThatMayKeepLostPartitionsHasRuns", Edit{runs, "b.IsStatic || ", ""}),
		pollsMutant("polls/continues-a-run-after-a-rebalance", "TestRunIsVerifiedOncePerGeneration", Edit{runs, "tr.under != p.Under", "false"}),
		pollsMutant("polls/accepts-a-run-that-has-restarted", "TestRunRestartsOnlyWithAnEagerBalancer", Edit{runs, "r.restarted = true", ""}),
		pollsMutant("polls/rewinds-to-committed-records", "TestRewindSkipsCommittedRecordsOnce", Edit{runs, "r.committed = committed", ""}),

		pollsMutant("polls/misses-the-abort-of-sent-offsets", "TestAbortedPollIsReportedUntilARewindReturnsToIt", Edit{skipped, "f.isAborted.Store(isAborted)", ""}),
		pollsMutant("polls/rejects-what-another-member-has-committed", "TestPollThatAnotherMemberHasFinishedIsNotSkipped",
			Edit{skipped, ".Offset >= r.next", ".Offset < 0"}).in("txnsession"),
		pollsMutant("polls/blames-an-abort-before-the-poll", "TestAbortWithoutOffsetsSkipsOnlyThePollBeforeIt", Edit{skipped, "earlier.polledAt <= at && ", ""}),
		pollsMutant("polls/blames-the-abort-of-another-request", "TestAbortBeforeSendOffsetsSkipsAPollOnlyOutsideAPool",
			Edit{"txnsession/pool_request.go", "s.aborts = nil", ""}).in("txnsession"),
	)
}

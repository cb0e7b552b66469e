package mutant

// ownerMutant misjudges the owner of a transactional ID. The test is one of package owner's.
func ownerMutant(name, test string, edit Edit) Mutant {
	return Mutant{Name: name, Edits: []Edit{edit}, Package: "internal/txn/owner", Test: "^" + test + "$"}
}

func init() {
	const (
		evidence = "txnsession/owner_evidence.go"
		tenure   = "internal/txn/owner/tenure.go"
		facts    = "internal/txn/owner/facts.go"
		rules    = "internal/txn/owner/rules.go"

		snapshotTest = "TestSnapshotCopiesEachFieldOfATransaction"
		timeoutTest  = "TestTimeoutShowsWhoHasInitializedLast"
		standingTest = "TestStandingOfATransaction"
		epochTest    = "TestEpochIsComparedWithTheSessions"
	)
	register(
		// The session copies a wrong field.
		ownerMutant("owner/takes-any-work-for-a-registration", snapshotTest,
			Edit{evidence, "t.registered,", "t.hasWork,"}).in("txnsession"),
		ownerMutant("owner/takes-a-lost-write-for-a-lost-end", snapshotTest,
			Edit{evidence, "t.endInDoubt,", "t.workInDoubt,"}).in("txnsession"),
		ownerMutant("owner/ignores-the-timeout-of-heartbeats", "TestEvidenceCopiesEachFieldOfASession",
			Edit{evidence, "s.abortAgeLocked(),", "s.taggedTimeoutLocked(),"}).in("txnsession"),

		// The tenure forgets or invents a request.
		ownerMutant("owner/forgets-a-renewal-without-a-response", timeoutTest, Edit{tenure, "if res.NoResponse {", "if false {"}),
		ownerMutant("owner/forgets-the-rejection-of-a-renewal", timeoutTest, Edit{tenure, " || isRejected", ""}),
		ownerMutant("owner/forgets-the-timeout-of-the-takeover", timeoutTest, Edit{tenure, "tn.takeoverMillis = timeout.Millis", ""}),
		ownerMutant("owner/tags-a-takeover-like-a-renewal", timeoutTest, Edit{tenure, "millis - odd - 1", "millis - odd"}),
		ownerMutant("owner/remembers-the-start-of-a-successor", "TestOnlyTheStartOfTheSessionsOpenTransactionIsRemembered",
			Edit{tenure, " && st.Identity() == held", ""}),
		ownerMutant("owner/uses-the-empty-transaction-of-another-epoch", "TestEmptyTransactionBelongsToOneIdentityUntilItEnds",
			Edit{tenure, " || tn.empty.of != held", ""}),

		// The facts misread the evidence.
		ownerMutant("owner/takes-a-committed-transaction-for-open", standingTest, Edit{facts, "hasCommitMarker ||", "hasCommitMarker &&"}),
		ownerMutant("owner/assumes-that-a-prepared-transaction-is-still-open", standingTest, Edit{facts, "t.EndInDoubt || t.IsPrepared", "t.EndInDoubt"}),
		ownerMutant("owner/misses-a-takeover-after-the-last-epoch", epochTest, Edit{facts, "f.state == stateEmpty || ", ""}),
		ownerMutant("owner/assumes-a-skipped-epoch-despite-the-marker", epochTest, Edit{facts, " && !e.markerDisprovesSkip(f.mayHaveOpened)", ""}),
		ownerMutant("owner/takes-a-revival-for-a-takeover", "TestRevivalLeadsToANewProducerID", Edit{facts, "f.epoch = epochNext", ""}),
		ownerMutant("owner/takes-an-early-abort-for-the-timeout", "TestTransactionIsOverdueAfterItsTimeout", Edit{facts, "if e.IsEarlyAbort {", "if false {"}),
		ownerMutant("owner/trusts-a-start-in-the-future", "TestStartTimeIsComparedWithTheRegistration", Edit{facts, "start.After(time.Now())", "false"}),
		ownerMutant("owner/forgets-work-without-a-response", "TestRequestWithoutAResponseMayHaveOpenedATransaction",
			Edit{facts, "f.mayHaveOpened || isPartlyStaged", "isPartlyStaged"}),
		ownerMutant("owner/rules-out-an-abort-despite-a-lost-renewal", "TestLostRenewalMayAbortATransactionThatNeverTimesOut",
			Edit{facts, " && !tn.renewal.isLost", ""}),

		// A rule continues without evidence.
		ownerMutant("owner/takes-every-broker-for-kafka", "TestJudgeOwner", Edit{rules, " && f.bumpsTwice", ""}),
		ownerMutant("owner/adopts-a-skipped-epoch-without-the-tag", "TestJudgeOwner", Edit{rules, " && f.hasTakeoverTag", ""}),
	)
}

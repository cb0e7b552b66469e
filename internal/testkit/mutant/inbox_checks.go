package mutant

// Rules 12 to 15 of the inbox are in inbox/lastmark.go, floor.go, trim.go and owntx.go.
func init() {
	const (
		checks, floor, lastMark, marks, trim = "inbox/checks.go", "inbox/floor.go", "inbox/lastmark.go", "inbox/marks.go", "inbox/trim.go"
		metadata                             = "txnloop/internal/group/metadata.go"

		runningTest = "^TestRunningLoopStopsWhenTheDatabaseFallsBehind$/consumer/"
		frozenTest  = "^TestFrozenMemberNeitherStopsNorRepeatsTrimmedRecords$/"
		healthyTest = "^TestChecksDoNotStopAHealthyService$/"
	)
	register(
		inboxMutant("12-last-mark-is-trusted", runningTest+"sqlite", Edit{marks, "missing > 0", "missing < 0"}),
		inboxMutant("12-last-mark-is-trusted-on-postgres", runningTest+"postgres", Edit{"inbox/postgres.go", " AND NOT EXISTS (TABLE missing)", ""}),
		inboxMutant("12-last-mark-is-not-passed-on", "^TestNextOwnerNamesEveryPartitionThatIsBehind$/sqlite",
			Edit{checks, "a.Note(m.offset, p.expected.encode())", ""}),
		inboxMutant("12-uncommitted-mark-is-passed-on", "^TestOnlyTheLossOfCommittedRecordsStopsTheNextOwner$/uncommitted",
			Edit{metadata, "offset < o.Position.Offset", "true"}),
		inboxMutant("12-younger-row-is-proof", healthyTest+"earlier_release_trims/sqlite", Edit{lastMark, "`created < ?`", "`created <> ?`"}),
		inboxMutant("12-wrapped-handler-uses-metadata", "^TestInboxesOfTwoDatabasesShareAPartition$", Edit{"inbox/progress.go", "!c.IsWrapped()", "true"}),
		inboxMutant("13-floor-is-ignored", "^TestRecordBelowTheFloorEndsRun$/sqlite", Edit{floor, "hash == unknownTopic", "true"}),
		inboxMutant("13-floor-outlives-its-topic", healthyTest+"recreate/sqlite", Edit{floor, "return floorHash(", "return 1 + 0*floorHash("}),
		inboxMutant("13-frozen-member-stops", frozenTest+"after_0", Edit{checks, "group.positions[key].offset > p.from", "false"}),
		inboxMutant("13-frozen-member-repeats", frozenTest+"after_1", Edit{checks, "err != nil {\n\t\t\treturn err\n\t\t}\n\t\tpositions[key]", "false {\nreturn err\n}\npositions[key]"}),
		inboxMutant("12-check-at-start-is-not-retried", "^TestRestartNoticesALossWithoutNewRecords$/sqlite", Edit{"inbox/start.go", "errors.Is(err, ErrDatabaseBehind)", "true"}),
		inboxMutant("12-trim-precedes-check", "^TestRestoredMarksAreCheckedBeforeTheyAreTrimmed$",
			Edit{"inbox/trimmer.go", "if usesMetadata {", "if _, err := t.box.trim(ctx, o, t.begin, floors); err == nil && usesMetadata {"}),
		inboxMutant("14-trim-leaves-holes", "^TestRedeliveryRenewsMarks$/sqlite", Edit{trim, "IS NOT TRUE", "OR true"}),
		inboxMutant("14-batch-begins-at-zero", "^TestEachBatchBeginsAtTheFloor$", Edit{trim, "lastFloor > 0", "false"}),
		inboxMutant("15-default-isolation", "^TestChecksAndTrimmingTakeNoPredicateLocks$", Edit{"inbox/owntx.go", "{readCommitted, ownSettings}", "{ownSettings}"}),
	)
}

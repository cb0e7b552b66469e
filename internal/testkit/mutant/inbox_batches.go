package mutant

// Rules 16 and 17 of the inbox are in inbox/isolation.go and origins.go.
func init() {
	const (
		isolation, origins = "inbox/isolation.go", "inbox/origins.go"

		levelTest = "^TestRecordsShareATransactionOnInnoDBOnlyIfTheySeeNewCommits$/"
	)
	register(
		inboxMutant("16-any-level-is-batched", levelTest+"defaults/mariadb", Edit{isolation, "&& !h.box.batchesAtAnyIsolation", "&& false"}),
		inboxMutant("16-session-level-is-trusted", levelTest+"stricter/mariadb", Edit{isolation, "case seen == 0:", "case seen == 0 && weak == 0:"}),
		inboxMutant("16-all-connections-are-alike", "^TestConnectionWithAStricterLevelEndsBatches$/mariadb", Edit{isolation, "case weak == 0:", "case weak >= 0:"}),
		inboxMutant("16-unknown-level-is-batched", "^TestUnknownIsolationLevelMeansNoBatches$/mariadb",
			Edit{isolation, "return h.isolation.level.Load() >= levelWeakByBegin", "return h.isolation.level.Load() != levelStrict"}),
		inboxMutant("17-origin-is-ignored", "^TestReplayRestoreAndRewindInEveryOrder$", Edit{origins, "if !ok ||", "if true || !ok ||"}),
		inboxMutant("17-timestamp-is-ignored", "^TestOtherRecordAtTheOriginalsOffsetSkipsNoCopy$/sqlite", Edit{origins, "UnixMilli(o.UnixMilli)", "UnixMilli(1)"}),
		inboxMutant("17-original-may-be-ahead", "^TestOriginalThatDoesNotPrecedeItsCopyGetsNoMark$/sqlite", Edit{origins, "o.Offset >= own.offset", "false"}),
		inboxMutant("17-any-topic-is-valid", "^TestOriginWithAnInvalidTopicIsIgnored$/sqlite", Edit{origins, "!request.IsValidTopic(o.Topic)", "!request.IsValidTopic(own.topic)"}),
		inboxMutant("17-unfinished-original-stays", "^TestUnfinishedCopyLeavesItsOriginalUnmarked$/sqlite", Edit{origins, "c.origins.of(unfinished)", "nil"}),
		inboxMutant("17-floor-is-ignored", "^TestOriginalBelowTheFloorGetsNoMark$/sqlite", Edit{origins, "o.offset < first", "first < -1"}),
		inboxMutant("17-every-topic-is-read", "^TestOriginalInAnotherTopicGetsAMarkOnlyIfTheGroupReadsThat$/sqlite", Edit{origins, "if !isRead {", "if false {"}),
	)
}

package tier

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

// thirdBackend begins the name of a subtest that repeats its test on Kafka 3.9. The gate runs the same
// requests on the latest Kafka with transaction version 0, or embedded.
const thirdBackend = "kafka_3.9"

// list has test functions by their package's directory.
type list map[string][]string

// mainFeatures run on a real Kafka in the Standard tier. Each must need only the shared default node.
var mainFeatures = list{
	"txnsession": {
		"TestCommitIsVisibleAndAbortIsNot",
		"TestFencedSessionSendsOnlyQueries",
		"TestCommitterResults",
		"TestPoolDoCommitsOrAborts",
	},
	"e2e":           {"TestKIP1310Examples"},
	"producer":      {"TestCommitAndAbort", "TestFenced"},
	"publisher":     {"TestConcurrentCallsAreCommittedOnceAtTheReportedOffsets"},
	"shareconsumer": {"TestAccept", "TestClaimLogCommits"},
	"sharesink":     {"TestAtLeastOnce", "TestExactlyOnceWithAClaimLog"},
	"txnloop": {
		"TestEachRecordIsProcessedOnce",
		"TestRejectedRecordsAreDeadLettersOfTheSameTransaction",
	},
	"state": {
		"TestViewHasTheLatestCommittedValues",
		"TestTotalsAreExactOnKafkaOnceMovedOffsetsAreResetAsAdvised",
	},
	"netclient":         {"TestCapabilitiesOfKafka"},
	"cmd/ktxn":          {"TestCommitOfAPreparedTextDoesNotPrompt", "TestReplayRestoresALoopsRecords"},
	"examples/outbox":   {"TestRunsOnRealKafkaWithoutADatabaseServer"},
	"examples/session":  {"TestRealKafka"},
	"examples/twophase": {"TestRealKafka"},
}

// longScenarios run in the Standard tier, but neither with -short nor in the gate's run with the race detector. A
// test belongs here if it needs no server, takes seconds of CPU, and a shorter one runs the same goroutines.
var longScenarios = list{
	"txnloop": {
		"TestAllBrokersAreDownForMinutes",
		"TestBacklogBesideALivePartitionIsFetchedOnce",
		"TestBacklogThatWaitsForItsFirstTurnIsNotReset",
		"TestFailingSharePartitionDelaysNoOther",
		"TestFetchQuotaDropsNoRecords",
		"TestIdleLoopTransfersLittle",
		"TestLogNamesCommitPastGapsOnlyIfGapsKeepCallsIdle",
		"TestManyFailingSharePartitionsDelayNoOther",
		"TestOutageCausesNoDeadLetters",
		"TestPrefetchedLastDeliveriesOutliveTheirLocks",
		"TestShareLoopGetsPastAThousandBadRecordsInARow",
		"TestSlowProgressOnABacklogIsHealthy",
		"TestTwentyPausesCostARecordAtMostOneDelivery",
	},
	"sharesink": {
		"TestSinkGetsPastAThousandBadRecordsInARow",
		"TestSinkInAnOutageLocksNoMoreRecordsNearTheDeliveryLimit",
		"TestSinkWithAPrimaryKeyGetsPastARunAcrossTheEndOfTheWindow",
	},
	"txnloop/internal/scorecard": {"TestBadRecords", "TestLiveHeapStaysWithinTheDocumentedLimit", "TestScorecard"},
	"internal/doctest": {
		"TestBrokerOutageDuringACommitLeavesOneOutput",
		"TestDuplicateThatWaitsOutALongWeekendIsDropped",
		"TestSearchForDroppedRecordsNeedsAQuotaOfThreeTimesTheInput",
	},
	"txnsession": {
		"TestBeginAvoidsTheLastEpochOnKafka40",
		"TestCommitAtTheLastEpoch",
		"TestInitializeSkipsToTheLastEpoch",
		"TestTakeoverAtTheLastEpochIsAFence",
		"TestTransactionAtEpoch32767",
	},
	"publisher":     {"TestErrorsNameAnOutageOfAllBrokers", "TestHeapOfBlockedCallersStaysWithinTheDocumentedLimit"},
	"txntest":       {"TestLastEpochs"},
	"shareconsumer": {"TestTrimmedLogRetainsCommittedClaims"},
	"internal/share/claimlog": {
		"TestEachRuleIsNeeded",
		"TestHeldFloorCommitsNoRecordTwice",
		"TestOneRecordIsCommittedOnceInEveryOrder",
	},
}

// longWaits run in every tier but Short. A test belongs here if it waits on the real clock for five seconds or more.
var longWaits = list{
	"cmd/ktxn": {
		"TestHangingExaminesTheTopicsAndOffsetsOfAGroup",
		"TestReassignStopsAtATransactionThatMayHideALaterCopy",
		"TestRerunLeavesALaterTransactionOpen",
	},
	"internal/kafka/transport": {"TestLongRetries"},
	"shareconsumer":            {"TestExactlyOnce"},
	"txntest":                  {"TestFetchOverQuota"},
}

// longServerWaits run only in the All tier. A test belongs here if it checks advice to users rather than code that a
// change could break, and either waits for one of a real server's default timers or needs brokers of its own.
var longServerWaits = list{
	"cmd/ktxn": {
		"TestAbortedTransactionDiscardsADelayedCopyOfOffsetsOnKafka28",
		"TestAbortingADelayedCopyOfOffsetsKeepsTheGroupsProgress",
		"TestKafkasToolDiscardsACommitThatRepairWouldKeep",
		"TestKafkasToolResetsATablesOffsetsAsTheManualSays",
		"TestTransactionAtEpoch32767NeedsKafkasToolOrAnUpgrade",
	},
	"e2e": {
		"TestAdvisedPauseBetweenCoordinatorMovesKeepsATransactionWhole",
		"TestCommandsOfTheGuideGrantTheACLsOfTheRepair",
		"TestLoweredTransactionVersionBlocksAnIDThatHasUsedTV2",
		"TestReplicatedTopicLosesNoMarkerWhenBrokersRestartOneAtATime",
	},
	"examples/checkout":              {"TestOperatorCanTellFailuresApart"},
	"examples/recipes/consumergroup": {"TestBillsAreExactOnKafkaThroughFaultsRebalancesAndAKill"},
	"internal/doctest": {
		"TestAShareGroupContinuesAtAConsumerGroupsFinalOffsets",
		"TestBrokerDeadLettersARecordThatAClaimHasCommitted",
		"TestKafkasScriptsSetUpAndRewindAShareGroup",
		"TestSlowConsumerOnKafka41NeedsBatchesAndFetchesThatFitALock",
	},
	"shareconsumer": {"TestGroupContinuesOnceItsTruncatedClaimLogIsRecreated"},
	"state": {
		"TestAdviceAboutTheCleanupPolicyHoldsOnKafka",
		"TestTombstonesMustOutlastABrokersDowntime",
		"TestViewWithSmallFetchesOnKafka28ReadsAllPartitionsOnlyWithoutFetchSessions",
	},
	"txnloop": {"TestLargestMetadataSettingHoldsEightTimesTheGaps"},
}

// isListed reports whether l has the function of a test or subtest of this package.
func isListed(l list, name string) bool {
	function, _, _ := strings.Cut(name, "/")
	return slices.Contains(l[thisPackage()], function)
}

// startDir is the directory of the package under test. A test may leave it later.
var startDir, _ = os.Getwd()

// thisPackage returns the path of startDir within the repository.
var thisPackage = sync.OnceValue(func() string {
	for root := startDir; root != filepath.Dir(root); root = filepath.Dir(root) {
		if _, err := os.Stat(filepath.Join(root, "internal", "testkit", "tier")); err == nil {
			return filepath.ToSlash(strings.TrimPrefix(startDir, root+string(filepath.Separator)))
		}
	}
	return ""
})

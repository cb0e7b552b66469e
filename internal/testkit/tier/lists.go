package tier

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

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

// longTests run in every tier but Short, so the gate runs them without the race detector. A test belongs here if it
// waits on the real clock for five seconds or more, or takes seconds of CPU while a shorter one runs the same goroutines.
var longTests = list{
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
		"TestSlowBacklogDoesNotDelayALivePartition",
		"TestSearchForDroppedRecordsFitsAQuotaNearTheInputRate",
		"TestShareLoopGetsPastAThousandBadRecordsInARow",
		"TestSharePartitionThatFailsInPartDelaysNoOther",
		"TestSlowProgressOnABacklogIsHealthy",
		"TestTwentyPausesCostARecordAtMostOneDelivery",
	},
	"sharesink": {
		"TestFullDiskOfAnIdempotentSinkLosesNothing",
		"TestRetryForDiscardsNothingInAnOutage",
		"TestRetryForDiscardsOnlyPoisonRecordsAmongOutages",
		"TestSinkGetsPastAThousandBadRecordsInARow",
		"TestSinkInAnOutageLocksNoMoreRecordsNearTheDeliveryLimit",
		"TestSinkWithAPrimaryKeyGetsPastARunAcrossTheEndOfTheWindow",
		"TestTasksWithAPrimaryKeyDiscardOnlyBadRecordsAmongOutages",
	},
	"txnloop/internal/scorecard": {"TestBadRecords", "TestLiveHeapStaysWithinTheDocumentedLimit", "TestMembersShareABacklog", "TestScorecard"},
	"state":                      {"TestBrokerOutageDuringACommitLeavesOneOutput", "TestDuplicateThatWaitsOutALongWeekendIsDropped"},
	"txnsession": {
		"TestBeginAvoidsTheLastEpochOnKafka40",
		"TestCommitAtTheLastEpoch",
		"TestInitializeSkipsToTheLastEpoch",
		"TestPoolContinuesIfItsAbortChangesTheProducerID",
		"TestTakeoverAtTheLastEpochIsAFence",
		"TestTransactionAtEpoch32767",
	},
	"publisher":     {"TestErrorsNameAnOutageOfAllBrokers", "TestHeapOfBlockedCallersStaysWithinTheDocumentedLimit"},
	"txntest":       {"TestFetchOverQuota", "TestLastEpochs"},
	"shareconsumer": {"TestExactlyOnce", "TestTrimmedLogRetainsCommittedClaims"},
	"internal/share/claimlog": {
		"TestEachRuleIsNeeded",
		"TestOneRecordIsCommittedOnceInEveryOrder",
	},
	"cmd/ktxn": {
		"TestHangingExaminesTheTopicsAndOffsetsOfAGroup",
		"TestReassignStopsAtATransactionThatMayHideALaterCopy",
		"TestRerunLeavesALaterTransactionOpen",
	},
	"internal/kafka/transport": {"TestLongRetries"},
}

// longServerWaits run only in the All tier. A test belongs here if it waits for one of a shared server's default timers.
var longServerWaits = list{
	"shareconsumer": {"TestSlowConsumerOnKafka41NeedsBatchesAndFetchesThatFitALock"},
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

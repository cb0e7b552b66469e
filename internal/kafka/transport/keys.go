package transport

import "github.com/twmb/franz-go/pkg/kmsg"

// API keys used by this package. Draft keys are in package wire.
const (
	keyProduce              int16 = 0
	keyFetch                int16 = 1
	keyListOffsets          int16 = 2
	keyMetadata             int16 = 3
	keyFindCoordinator      int16 = 10
	keyJoinGroup            int16 = 11
	keySyncGroup            int16 = 14
	keyAPIVersions          int16 = 18
	keyInitProducerID       int16 = 22
	keyAddPartitionsToTxn   int16 = 24
	keyAddOffsetsToTxn      int16 = 25
	keyEndTxn               int16 = 26
	keyTxnOffsetCommit      int16 = 28
	keyDescribeProducers    int16 = 61
	keyDescribeTransactions int16 = 65
	keyListTransactions     int16 = 66
	keyShareGroupHeartbeat  int16 = 76
	keyShareFetch           int16 = 78
	keyShareAcknowledge     int16 = 79
)

// Error codes that have a meaning beyond their rows in the retry table.
const (
	codeUnknownServerError      int16 = -1
	codeCoordinatorNotAvailable int16 = 15
	codeNotCoordinator          int16 = 16
	codeConcurrentTransactions  int16 = 51
	codeTxnCoordinatorFenced    int16 = 52
)

// KeyName returns the name of a request, including draft requests.
func KeyName(key int16) string {
	for _, proof := range defaultProofs {
		for name, draft := range proof.Keys {
			if draft == key {
				return name
			}
		}
	}
	return kmsg.NameForKey(key)
}

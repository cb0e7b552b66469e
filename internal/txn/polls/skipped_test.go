package polls_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/txn/polls"
)

// unmoved returns the positions of a consumer that has neither committed nor sought.
func unmoved() (none polls.Positions) { return none }

// logAfterAbort returns a log whose last transaction had records 0 to 9, and was aborted.
func logAfterAbort() *polls.Log {
	log := new(polls.Log)
	fate := new(polls.Fate)
	log.Add(tenFrom(0))
	log.Send(input, 10, fate, nil, unmoved)
	fate.Settle(false, true)
	return log
}

// continueWith adds a poll to log, and sends its offset in a new transaction. It returns what that skips.
func continueWith(log *polls.Log, p polls.Poll, aborts *polls.AbortLog) polls.Skipped {
	log.Add(p)
	skipped, _ := log.Send(input, p.Next[input.Topic][0].Offset, new(polls.Fate), aborts, unmoved)
	return skipped
}

func TestAbortedPollIsReportedUntilARewindReturnsToIt(t *testing.T) {
	log := logAfterAbort()
	require.Equal(t, polls.Skipped{First: 0, Last: 9}, continueWith(log, tenFrom(10), nil))
	require.Equal(t, polls.Skipped{First: 0, Last: 9}, continueWith(log, tenFrom(20), nil))
	require.Zero(t, log.Rewind(tenFrom(20), unmoved())[input.Topic][0].Offset)
	require.Zero(t, continueWith(log, tenFrom(0), nil))
}

func TestRewindSkipsNoPoll(t *testing.T) {
	require.Zero(t, continueWith(logAfterAbort(), tenFrom(5), nil))

	log := logAfterAbort()
	log.Rewind(tenFrom(0), unmoved())
	require.Zero(t, continueWith(log, tenFrom(10), nil))
}

func TestAbortWithoutOffsetsSkipsOnlyThePollBeforeIt(t *testing.T) {
	log := new(polls.Log)
	aborts := new(polls.AbortLog)
	log.Add(tenFrom(0))
	aborts.Add()
	require.Equal(t, polls.Skipped{First: 0, Last: 9}, continueWith(log, tenFrom(10), aborts))

	log.Send(input, 10, new(polls.Fate), aborts, unmoved) // skips them on purpose
	log.Add(tenFrom(20))
	require.Zero(t, continueWith(log, tenFrom(30), aborts))
}

// A writer that leaves the commit to another process may never learn the outcome.
func TestAbortOfALaterTransactionSkipsNoPollOfAPreparedOne(t *testing.T) {
	for _, isPreparedAborted := range []bool{false, true} {
		log := new(polls.Log)
		prepared, later := new(polls.Fate), new(polls.Fate)
		log.Add(tenFrom(0))
		log.Send(input, 10, prepared, nil, unmoved)
		log.Add(tenFrom(10))
		log.Send(input, 20, later, nil, unmoved)
		later.Settle(false, true)
		log.Rewind(tenFrom(10), unmoved())
		prepared.Settle(false, isPreparedAborted)
		isReported := continueWith(log, tenFrom(10), nil) == polls.Skipped{First: 0, Last: 9}
		require.Equal(t, isPreparedAborted, isReported)
	}
}

func TestAbortSkipsOnlyWhatNoEarlierTransactionHasCommitted(t *testing.T) {
	for committed, want := range map[int64]polls.Skipped{10: {}, 7: {First: 7, Last: 9}} {
		log := new(polls.Log)
		first, second := new(polls.Fate), new(polls.Fate)
		log.Add(tenFrom(0))
		log.Send(input, committed, first, nil, unmoved)
		first.Settle(true, false)
		log.Send(input, 10, second, nil, unmoved)
		second.Settle(false, true)
		require.Equal(t, want, continueWith(log, tenFrom(10), nil))
		require.Equal(t, committed, log.Rewind(tenFrom(10), unmoved())[input.Topic][0].Offset)
	}
}

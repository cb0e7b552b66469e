package aging

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// callAt returns a call that takes a millisecond, and whose input has not waited.
func callAt(millis, seq int64, op operation, found int64) call {
	began := time.UnixMilli(millis)
	ended := began.Add(time.Millisecond)
	return call{Key: "a", Input: input{Seq: seq, Op: op}, Found: found, Began: began, Ended: ended, Sent: began, Stored: ended}
}

func TestModelAllowsBothResultsOnlyAtTheExpiryOrAfterALoss(t *testing.T) {
	for name, test := range map[string]struct {
		expiry                  time.Duration
		readAt                  int64
		wait                    time.Duration // between the input's write and its call
		acceptsLoss             bool
		allowsValue, allowsNone bool
	}{
		"no expiry":           {readAt: 1e9, allowsValue: true},
		"before the window":   {expiry: time.Second, readAt: 998, allowsValue: true},
		"start of the window": {expiry: time.Second, readAt: 999, allowsValue: true, allowsNone: true},
		"end of the window":   {expiry: time.Second, readAt: 1001, allowsValue: true, allowsNone: true},
		"after the window":    {expiry: time.Second, readAt: 1002, allowsNone: true},

		"written before, called late":        {expiry: time.Second, readAt: 998, wait: time.Minute, allowsValue: true},
		"written after, called late":         {expiry: time.Second, readAt: 1002, wait: time.Minute, allowsNone: true},
		"accepted loss beyond the retention": {expiry: time.Second, readAt: 998, wait: time.Minute, acceptsLoss: true, allowsValue: true, allowsNone: true},
		"accepted loss within the retention": {expiry: time.Second, readAt: 998, wait: time.Second, acceptsLoss: true, allowsValue: true},
	} {
		t.Run(name, func(t *testing.T) {
			allows := func(found int64) bool {
				m := newModel(test.expiry, 2*test.expiry)
				_, err := m.apply(callAt(0, 5, opSet, none))
				require.NoError(t, err)
				read := callAt(test.readAt, 6, opGet, found)
				read.Began, read.Ended = read.Began.Add(test.wait), read.Ended.Add(test.wait)
				read.Process, read.AcceptsLoss = 2, test.acceptsLoss
				_, err = m.apply(read)
				return err == nil
			}
			require.Equal(t, test.allowsValue, allows(5), "the value")
			require.Equal(t, test.allowsNone, allows(none), "no value")
			require.False(t, allows(4), "another value")
		})
	}
}

func TestModelRejectsADeletedValue(t *testing.T) {
	m := newModel(0, 0)
	_, err := m.apply(callAt(0, 1, opSet, none))
	require.NoError(t, err)
	_, err = m.apply(callAt(1, 2, opDelete, 1))
	require.NoError(t, err)
	_, err = m.apply(callAt(2, 3, opGet, 1))
	require.ErrorContains(t, err, "found 1 instead of no value")
}

func TestModelRejectsARepeatedInput(t *testing.T) {
	m := newModel(0, 0)
	_, err := m.apply(callAt(0, 1, opGet, none))
	require.NoError(t, err)
	_, err = m.apply(callAt(1, 1, opGet, none))
	require.ErrorContains(t, err, "input 1 of a was committed after input 1")
}

package txnsession_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/txnsession"
)

// Before TV2, the coordinator describes two transactions that started in the same millisecond
// alike. The second one's outcome must not be reported for the first.
func TestResumeIgnoresTheOutcomeOfALaterTransactionWithTheSameStart(t *testing.T) {
	for _, want := range []txnsession.Verdict{txnsession.Committed, txnsession.Aborted} {
		t.Run(want.String(), func(t *testing.T) {
			each(t, func(t *testing.T, k *kit) {
				s, first := k.prepared("id", "first")
				endFirst, endSecond := s.Commit, s.Abort
				if want == txnsession.Aborted {
					endFirst, endSecond = s.Abort, s.Commit
				}
				require.NoError(t, endFirst(k.Ctx()))
				require.NoError(t, s.Begin(k.Ctx()))
				require.NoError(t, k.writer(s).write(0, "second"))
				second, err := s.Prepare(k.Ctx())
				require.NoError(t, err)
				require.NoError(t, endSecond(k.Ctx()))
				first.StartMillis = second.StartMillis

				got, _ := k.outcome(k.resume(first))
				require.Equal(t, want, got)
				err = k.resume(first).Commit(k.Ctx())
				require.Equal(t, want == txnsession.Committed, err == nil, "%v", err)
				require.Equal(t, want == txnsession.Aborted, txnsession.IsNotCommitted(err), "%v", err)
			})
		})
	}
}

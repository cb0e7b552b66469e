package txnsession_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/txnsession"
)

// Before TV2, the coordinator describes two transactions that started in the same millisecond
// alike. The second one's outcome must not be reported for the first.
func TestResumeIgnoresTheOutcomeOfALaterTransactionWithTheSameStart(t *testing.T) {
	t.Parallel()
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

// Consecutive transactions share an epoch before TV2, and after an empty one. The decision
// that was stored for the first must not commit the second.
func TestCompleteAbortsALaterTransactionWithTheSameEpoch(t *testing.T) {
	t.Parallel()
	for name, records := range map[string][]string{"after a record": {"first"}, "after an empty transaction": nil} {
		t.Run(name, func(t *testing.T) {
			each(t, func(t *testing.T, k *kit) {
				s := k.begun("id")
				for _, value := range records {
					require.NoError(t, k.writer(s).write(0, value))
				}
				first, err := s.Prepare(k.Ctx())
				require.NoError(t, err)
				require.NoError(t, s.Commit(k.Ctx()))
				require.NoError(t, s.Begin(k.Ctx()))
				require.NoError(t, k.writer(s).write(0, "undecided"))
				second, err := s.Prepare(k.Ctx())
				require.NoError(t, err)
				if !first.Empty {
					first.StartMillis = second.StartMillis
				}

				verdict, err := s.Complete(k.Ctx(), first)
				require.NoError(t, err)
				require.Equal(t, txnsession.Aborted, verdict)
				require.Equal(t, records, k.committed())

				verdict, err = s.Complete(k.Ctx(), first) // looks up the first one's outcome
				require.NoError(t, err)
				require.NotEqual(t, txnsession.Aborted, verdict)
			})
		})
	}
}

package scheduler_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOnlyQuickCallsInACrowdExtendAConcurrentTransaction(t *testing.T) {
	const fetchSize, commitRecords = 400, 200
	for name, tc := range map[string]struct {
		supply string
		call   time.Duration
		want   int
	}{
		"quick, in a crowd": {"crowded", time.Millisecond, fetchSize},
		"quick, alone":      {"", time.Millisecond, commitRecords},
		"slow, in a crowd":  {"crowded", 20 * time.Millisecond, commitRecords},
	} {
		t.Run(name, func(t *testing.T) {
			s := &script{t: t, out: new(strings.Builder)}
			do := func(format string, args ...any) {
				s.line = fmt.Sprintf(format, args...)
				words := strings.Fields(s.line)
				s.execute(words[0], words[1:])
			}
			do("new share-concurrent concurrency=64 max-records=500")
			var firstCommit int
			for round := range 3 { // the member learns its pace in the first two
				do("fetched a%d..%d %s", round*fetchSize, (round+1)*fetchSize-1, tc.supply)
				for len(s.running) > 0 {
					s.wait(tc.call, nil)
					for _, c := range slices.Clone(s.running) {
						s.finishCall(c, nil)
					}
				}
				firstCommit = len(s.operation.(commit).Calls)
				for s.operation != nil {
					do("done")
				}
			}
			require.Equal(t, tc.want, firstCommit)
		})
	}
}

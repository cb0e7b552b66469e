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
		supply   string
		call     time.Duration
		straggle int // how many calls never return
		want     int
	}{
		"quick, in a crowd":         {"crowded", time.Millisecond, 0, fetchSize},
		"quick, alone":              {"", time.Millisecond, 0, commitRecords},
		"slow, in a crowd":          {"crowded", 20 * time.Millisecond, 0, commitRecords},
		"one slow call, in a crowd": {"crowded", time.Millisecond, 1, fetchSize - 1},
	} {
		t.Run(name, func(t *testing.T) {
			s := &script{t: t, out: new(strings.Builder)}
			s.execute("new", strings.Fields("share-concurrent concurrency=64 max-records=500"))
			s.execute("fetched", []string{fmt.Sprint("a1..", fetchSize), tc.supply})
			for s.operation == nil {
				s.wait(tc.call, nil)
				for _, c := range slices.Clone(s.running[tc.straggle:]) {
					s.finishCall(c, nil)
				}
			}
			require.Len(t, s.operation.(commit).Calls, tc.want)
			require.Less(t, s.now.Sub(start), 100*time.Millisecond, "the commit has waited for its interval")
		})
	}
}

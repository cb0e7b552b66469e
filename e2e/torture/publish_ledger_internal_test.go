package torture

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/txnsession"
)

func TestComparePublicationsFindsEachViolation(t *testing.T) {
	cause := errors.New("broken")
	sessionErrors := door.PackageOf[*txnsession.Session]()
	notCommitted := sessionErrors.NotCommittedError("publish", cause)
	unknown := sessionErrors.OutcomeUnknownError("publish", cause)

	// One caller publishes a and b together, and then c, which succeeds.
	const a, b, c = "0 0 0", "0 0 1", "0 1 0"
	for name, tc := range map[string]struct {
		err      error    // of the first call
		reported [3]int64 // the offsets of a, b and c
		visible  []string
		want     string
	}{
		"committed":          {nil, [3]int64{0, 1, 2}, []string{a, b, c}, ""},
		"not committed":      {notCommitted, [3]int64{}, []string{c}, ""},
		"unknown and absent": {unknown, [3]int64{}, []string{c}, ""},
		"unknown and late":   {unknown, [3]int64{}, []string{c, a, b}, ""},
		"partial":            {unknown, [3]int64{}, []string{c, a}, "only 1"},
		"lost":               {nil, [3]int64{0, 1, 2}, []string{a, b}, "missing"},
		"duplicated":         {nil, [3]int64{0, 1, 2}, []string{a, b, c, a, b}, "duplicated"},
		"failed but visible": {notCommitted, [3]int64{}, []string{c, a, b}, "not committed are visible"},
		"wrong offset":       {nil, [3]int64{0, 1, 3}, []string{a, b, c}, "reported at"},
		"out of order":       {nil, [3]int64{1, 2, 0}, []string{c, a, b}, "overtaken"},
		"foreign record":     {nil, [3]int64{0, 1, 2}, []string{a, b, c, "x"}, "nobody published"},
		"unclassified error": {cause, [3]int64{}, []string{c}, "exactly one"},
	} {
		t.Run(name, func(t *testing.T) {
			calls := []*publication{
				{partitions: []int32{0, 0}, err: tc.err, reported: []position{{0, tc.reported[0]}, {0, tc.reported[1]}}},
				{number: 1, partitions: []int32{0}, reported: []position{{0, tc.reported[2]}}},
			}
			var records []*kgo.Record
			for offset, value := range tc.visible {
				records = append(records, &kgo.Record{Offset: int64(offset), Value: []byte(value)})
			}
			violations := comparePublications(calls, records)
			if tc.want == "" {
				require.Empty(t, violations)
				return
			}
			require.Len(t, violations, 1)
			require.Contains(t, violations[0], tc.want)
		})
	}
}

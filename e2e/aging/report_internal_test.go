package aging

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func agedReport() Report {
	r := newReport(Config{Duration: 20 * time.Minute})
	r.Cleanings[customersTopic] = 260
	r.Cleanings["changelog"] = 40
	r.LogStartMoves = 40
	r.Tables[monthTable.name] = &TableReport{Restarts: 20, Restored: 20, EmptySegments: 1}
	r.Tables[secondsTable.name] = &TableReport{Restarts: 20, Restored: 20, LongDowntimes: 1, AcceptedLosses: 1, Outlasted: 1, Expired: 20}
	r.Views[customersTopic] = &ViewReport{Loads: 20}
	return r
}

func TestRunFailsUnlessItHasAged(t *testing.T) {
	require.NoError(t, agedReport().checkAged())
	for lack, reduce := range map[string]func(*Report){
		"39 cleanings of changelog":   func(r *Report) { r.Cleanings["changelog"]-- },
		"299 cleanings in all":        func(r *Report) { r.Cleanings[customersTopic]-- },
		"39 moves of a log start":     func(r *Report) { r.LogStartMoves-- },
		"19 restarts":                 func(r *Report) { r.Tables[monthTable.name].Restarts-- },
		"19 reads of restored values": func(r *Report) { r.Tables[monthTable.name].Restored-- },
		"0 restarts with an empty":    func(r *Report) { r.Tables[monthTable.name].EmptySegments-- },
		"0 downtimes":                 func(r *Report) { r.Tables[secondsTable.name].LongDowntimes-- },
		"0 losses":                    func(r *Report) { r.Tables[secondsTable.name].AcceptedLosses-- },
		"0 reads of values that":      func(r *Report) { r.Tables[secondsTable.name].Outlasted-- },
		"19 reads of expired values":  func(r *Report) { r.Tables[secondsTable.name].Expired-- },
		"19 loads":                    func(r *Report) { r.Views[customersTopic].Loads-- },
	} {
		r := agedReport()
		reduce(&r)
		require.ErrorContains(t, r.checkAged(), lack)
	}
}

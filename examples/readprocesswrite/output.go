package main

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
)

// awaitOutput reads the output with a plain read_committed consumer until the counts add up to the
// words of the text. It returns how many transactions have committed them.
//
// The workers cannot tell when the work is done. One may be killed after sending a commit and before
// the response, so that nobody counts those lines.
func (a *app) awaitOutput(ctx context.Context, words int) (transactions int, _ error) {
	cl, err := kgo.NewClient(append(a.cluster.Opts(), kgo.ConsumeTopics(a.out),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords(), kgo.FetchMaxWait(100*time.Millisecond))...)
	if err != nil {
		return 0, err
	}
	defer cl.Close()
	unmarked := make(map[int64]bool) // producers whose counts were read, but not yet their commit marker
	for words > 0 || len(unmarked) > 0 {
		patient, cancel := context.WithTimeout(ctx, examplekit.Patience)
		fetches := cl.PollFetches(patient)
		cancel()
		if err := fetches.Err(); err != nil {
			return 0, fmt.Errorf("waiting for the counts of %d more words: %w", words, err)
		}
		for r := range fetches.RecordsAll() {
			switch {
			case !r.Attrs.IsControl():
				n, _ := strconv.Atoi(string(r.Value)) // prove reports a value that is not a number
				words -= n
				unmarked[r.ProducerID] = true
			case unmarked[r.ProducerID]:
				delete(unmarked, r.ProducerID)
				transactions++
			}
		}
	}
	return transactions, nil
}

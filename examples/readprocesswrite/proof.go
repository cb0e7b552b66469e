package main

import (
	"context"
	"fmt"
	"maps"
	"strconv"
)

// proof is the result of a run.
type proof struct {
	lines, words, distinct    int // of the input
	committed, failed, killed int // transactions, batches, workers
	seen                      int // records in the output topic, including those of aborted transactions
	visible                   int // those that a read_committed consumer gets
}

// prove compares the counts in the output topic with those of the text.
func (a *app) prove(ctx context.Context, lines []string) (proof, error) {
	want := make(map[string]int)
	for _, line := range lines {
		for word, n := range count(line) {
			want[word] += n
		}
	}
	visible, err := a.cluster.ReadResult(ctx, a.out)
	if err != nil {
		return proof{}, err
	}
	seen, err := a.cluster.ReadUncommitted(ctx, a.out)
	if err != nil {
		return proof{}, err
	}
	got := make(map[string]int)
	words := 0
	for _, r := range visible {
		n, err := strconv.Atoi(string(r.Value))
		if err != nil {
			return proof{}, fmt.Errorf("the count of %q: %w", r.Key, err)
		}
		got[string(r.Key)] += n
		words += n
	}
	p := proof{
		lines: len(lines), words: words, distinct: len(got),
		committed: a.transactions, failed: int(a.progress.failed.Load()), killed: int(a.progress.killed.Load()),
		seen: len(seen), visible: len(visible),
	}
	a.logf("txns      %d committed, %d left open by a killed worker and aborted since", p.committed, p.killed)
	a.logf("output    %d records written, %d of them committed; read_committed readers do not see the other %d",
		p.seen, p.visible, p.seen-p.visible)
	if !maps.Equal(got, want) {
		return p, fmt.Errorf("NOT exact: the output has %d words, and these counts are wrong: %v", words, differences(got, want))
	}
	a.logf("proof     exact: the committed counts of all %d distinct words (%d words in %d lines) equal those of the text",
		p.distinct, p.words, p.lines)
	return p, nil
}

func differences(got, want map[string]int) []string {
	var all []string
	for word := range merged(got, want) {
		if got[word] != want[word] {
			all = append(all, fmt.Sprintf("%s %d instead of %d", word, got[word], want[word]))
		}
	}
	return all
}

func merged(a, b map[string]int) map[string]int {
	both := maps.Clone(a)
	maps.Copy(both, b)
	return both
}

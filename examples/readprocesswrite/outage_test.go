package main

import (
	"context"
	"testing"

	"github.com/ktxn/ktxn/internal/testkit/outage"
)

func TestBrokerOutageCountsEachWordOnce(t *testing.T) {
	scenario := outage.Scenario{
		Input: outage.Records("lines", "raven", "door door"), //nolint:dupword // the word is counted twice
		Want:  map[string][]string{"counts": {"1", "2"}},
	}
	scenario.RunWithBrokersDown(t, func(ctx context.Context, _ *testing.T, e outage.Env) error {
		j := &job{name: "words", in: "lines", out: "counts", batch: 1}
		return j.runWorker(ctx, e.Client, 0, j.countWords)
	})
}

package window

import (
	"context"
	"testing"

	"github.com/ktxn/ktxn/internal/testkit/outage"
)

func TestBrokerOutageCountsEachVisitOnce(t *testing.T) {
	scenario := outage.Scenario{
		Input: outage.Records("visits", "", ""),
		Want:  map[string][]string{"hourly-visits": {"1", "2"}, "bad-visits": nil},
	}
	scenario.RunWithBrokersDown(t, func(ctx context.Context, _ *testing.T, e outage.Env) error {
		return Run(ctx, e.Client)
	})
}

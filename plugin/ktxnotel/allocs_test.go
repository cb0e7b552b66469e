package ktxnotel_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/plugin/ktxnotel"
	"github.com/ktxn/ktxn/txntest"
)

// With Concurrency, each record is a call.
func TestObservingACallDoesNotAllocate(t *testing.T) {
	hook := ktxnotel.New(ktxnotel.MeterProvider(sdkmetric.NewMeterProvider(sdkmetric.WithReader(sdkmetric.NewManualReader()))))
	nc, err := txntest.NewCluster(t, txntest.InMemory()).NewClient(netclient.WithHooks(hook))
	require.NoError(t, err)
	defer nc.Close()
	hook.OnSinkStart("worker", "g")
	observer := member.ObserversOf(door.Of(nc))[0]
	require.Zero(t, testing.AllocsPerRun(10_000, func() { observer.Called("g", time.Millisecond) }))
}

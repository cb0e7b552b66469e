package schemaregistry

import (
	"context"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/sr"
	"github.com/twmb/franz-go/pkg/sr/srfake"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txntest"
)

// Values are a zero byte, a schema ID, and Avro, which encodes a small n as 2n.
const (
	twoAtThree     = "\x00\x00\x00\x00\x01" + "\x04\x06"
	newerTwoAtFive = "\x00\x00\x00\x00\x02" + "\x02x\x04\x0a"
	incompatible   = "\x00\x00\x00\x00\x03" + "\x02x"
	unknownID      = "\x00\x00\x00\x00\x63" + "\x04\x06"
	billOfSix      = "\x00\x00\x00\x00\x04" + "\x0c"
	billOfTen      = "\x00\x00\x00\x00\x04" + "\x14"
)

func start(t *testing.T) (*recipetest.Env, *srfake.Registry) {
	fake := srfake.NewRegistry()
	fake.SeedSchema("orders-value", 1, 1, sr.Schema{Schema: orderSchema.String()})
	fake.SeedSchema("orders-value", 2, 2, sr.Schema{Schema: `{"type":"record", "name":"Order", "fields":[
		{"name":"note", "type":"string", "default":""}, {"name":"count", "type":"int"}, {"name":"price", "type":"int"}]}`})
	fake.SeedSchema("notes-value", 1, 3, sr.Schema{Schema: `{"type":"string"}`})
	registry, err := sr.NewClient(sr.URLs("http://registry.invalid"), sr.HTTPClient(recipetest.HTTPClient(fake.Handler())))
	require.NoError(t, err)
	e := recipetest.New(t, txntest.InMemory(), txntest.SeedTopics(1, "orders", "bills", "bad-orders"))
	e.Start(func(ctx context.Context, nc *netclient.Client) error { return Run(ctx, nc, registry) })
	return e, fake
}

func TestBadPayloadsAreRejectedImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, _ := start(t)
		e.AbortOnce()
		bad := []string{"", `{"count":2}`, twoAtThree[:6], incompatible}
		e.Write("orders", "ann", bad...)
		require.Equal(t, bad, e.Await("bad-orders", len(bad)))
		require.Empty(t, e.Records("bills"))
	})
}

func TestOutageDelaysANewSchemaWithoutDeadLetters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, fake := start(t)
		e.Write("orders", "ann", twoAtThree)
		e.Await("bills", 1)
		fake.Intercept(func(w http.ResponseWriter, _ *http.Request) bool {
			w.WriteHeader(http.StatusServiceUnavailable)
			return true
		})
		e.Write("orders", "ann", twoAtThree, newerTwoAtFive, twoAtThree)
		<-time.After(4 * time.Minute)
		require.Len(t, e.Records("bills"), 2, "the cached schema still works")
		fake.ClearInterceptors()
		require.Equal(t, []string{billOfSix, billOfSix, billOfTen, billOfSix}, e.Await("bills", 4))
		require.Empty(t, e.Records("bad-orders"))
	})
}

func TestUnknownIDIsDeadLetteredOnlyIfOthersSucceed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, _ := start(t)
		e.Write("orders", "ann", unknownID)
		<-time.After(3 * time.Minute)
		require.Empty(t, e.Records("bad-orders"))
		e.Write("orders", "bob", twoAtThree)
		<-time.After(2 * time.Minute)
		require.Equal(t, []string{unknownID}, e.Await("bad-orders", 1))
		require.Equal(t, []string{billOfSix}, e.Await("bills", 1), "the probe's output is discarded")
	})
}

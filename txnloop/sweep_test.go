package txnloop_test

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txntest"
)

// The broker is still in the cluster, but this member cannot reach it. The transaction timeout is
// five minutes, which the test does not wait for.
func TestUnreachableBrokerDoesNotStopTheSweep(t *testing.T) {
	four := withClaims
	four.cluster = []txntest.Opt{txntest.NumBrokers(4)}
	on(t, []setup{four}, 1, func(k *kit) {
		id := k.group + "/" + strings.Repeat("x", 22) + "/0"
		metadata, err := k.admin.Metadata(k.Context(), k.claimLog())
		require.NoError(k, err)
		needed := []int32{
			metadata.Topics[k.claimLog()].Partitions[0].Leader,
			k.admin.FindGroupCoordinators(k.Context(), k.group)[k.group].NodeID, k.admin.FindTxnCoordinators(k.Context(), id)[id].NodeID,
		}
		spare := slices.DeleteFunc(metadata.Brokers, func(b kadm.BrokerDetail) bool { return slices.Contains(needed, b.NodeID) })[0]
		addr := net.JoinHostPort(spare.Host, fmt.Sprint(spare.Port))

		for _, cut := range []func(*faultnet.Net, string){(*faultnet.Net).Down, (*faultnet.Net).Blackhole} {
			p := k.run(k.mirror)
			k.eventually("the member has joined", func() bool { return p.Status().Ready })
			cut(p.net, addr)
			k.pass(time.Second) // for a sweep that has already listed that broker's transactions
			killed := k.kgo(kgo.TransactionalID(id), kgo.TransactionTimeout(5*time.Minute))
			require.NoError(k, killed.BeginTransaction())
			require.NoError(k, killed.ProduceSync(k.Context(), &kgo.Record{Topic: k.out}).FirstErr())
			k.eventually("the transaction is aborted", func() bool { return !slices.Contains(k.ids("Ongoing"), id) })
			k.eventually("the broker is reported", func() bool { return len(p.said(fmt.Sprint("leftovers: broker ", spare.NodeID))) > 0 })
			require.NoError(k, p.stop())
		}
	})
}

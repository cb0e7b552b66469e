package txnsession_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// A writer's heartbeats stop, so the coordinator aborts its transaction after 30 seconds instead
// of ten minutes. No released Kafka supports heartbeats (KIP-1309), so this runs on txntest.
func ExampleTransactionSessionTimeout() {
	cluster, nc, err := shop(txntest.KIP1309())
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	defer nc.Close()

	ctx := context.Background()
	session, err := txnsession.New(nc, "shop-0",
		txnsession.TransactionTimeout(10*time.Minute),
		txnsession.TransactionSessionTimeout(30*time.Second), // the session sends a heartbeat every 10 s
		txnsession.RequireHeartbeat())                        // Initialize fails if the cluster has none
	if err != nil {
		fmt.Println(err)
		return
	}
	defer session.Close(ctx)
	if err := beginOrder(ctx, session); err != nil {
		fmt.Println(err)
		return
	}

	cluster.Advance(time.Minute) // to the coordinator, the writer has been frozen for a minute
	err = session.Commit(ctx)
	fmt.Println("not committed:", txnsession.IsNotCommitted(err))
	// Output: not committed: true
}

// A resumed session sends no heartbeats automatically. This committer calls Heartbeat to keep a
// transaction alive for a minute, although the writer's session timeout is 30 seconds.
func ExampleSession_Heartbeat() {
	cluster, nc, err := shop(txntest.KIP1309()) // no released Kafka supports heartbeats
	if err != nil {
		fmt.Println(err)
		return
	}
	defer cluster.Close()
	defer nc.Close()

	ctx := context.Background()
	prepared, err := prepareWithSessionTimeout(ctx, nc, 30*time.Second)
	if err != nil {
		fmt.Println(err)
		return
	}
	session, err := txnsession.ResumePrepared(nc, prepared)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer session.Close(ctx)
	for range 6 {
		if err := session.Heartbeat(ctx); err != nil {
			fmt.Println(err)
			return
		}
		cluster.Advance(10 * time.Second) // the committer waits for its decision
	}
	fmt.Println("commit:", session.Commit(ctx))
	// Output: commit: <nil>
}

func prepareWithSessionTimeout(ctx context.Context, nc *netclient.Client, d time.Duration) (txnsession.PreparedTxn, error) {
	session, err := txnsession.New(nc, "shop-0", txnsession.TransactionTimeout(10*time.Minute), txnsession.TransactionSessionTimeout(d))
	if err != nil {
		return txnsession.PreparedTxn{}, err
	}
	defer session.Close(ctx) // stops the heartbeats, and leaves a prepared transaction open
	if err := beginOrder(ctx, session); err != nil {
		return txnsession.PreparedTxn{}, err
	}
	return session.Prepare(ctx)
}

// beginOrder initializes the session, begins a transaction and writes an order.
func beginOrder(ctx context.Context, session *txnsession.Session) error {
	orders, err := producer.New(session, kgo.DefaultProduceTopic("orders"))
	if err != nil {
		return err
	}
	if err := errors.Join(session.Initialize(ctx), session.Begin(ctx)); err != nil {
		return err
	}
	return orders.ProduceSync(ctx, kgo.StringRecord("order 1")).FirstErr()
}

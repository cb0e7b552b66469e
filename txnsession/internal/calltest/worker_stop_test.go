package calltest_test

import (
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// takeoverDelay is a little more than an idle pool may take to notice a successor.
const takeoverDelay = 21 * time.Second

// checkContinues requires that a worker whose Errs are nil bills a new order at the first attempt.
func (w *worker) checkContinues() {
	if w.sometimes("be idle until the IDs expire", 2) {
		w.awaitExpiration()
	}
	w.checkPoolRuns(w.pool)
	ds := w.pollNewOrder()
	w.group.orders++
	w.succeeds("the transaction after the last failure", w.bill(ds))
	w.background.Wait()
}

func (w *worker) awaitExpiration() {
	testkit.Pause(idExpiration + 15*time.Second)
	id := w.name + "-0"
	described, err := w.newAdmin().DescribeTransactions(w.ctx(), id)
	require.NoError(w, err)
	require.ErrorIs(w, described[id].Err, kerr.TransactionalIDNotFound)
}

func (w *worker) newAdmin() *kadm.Client {
	client, err := kgo.NewClient(w.cluster.Opts()...)
	require.NoError(w, err)
	w.Cleanup(client.Close)
	return kadm.NewClient(client)
}

// pollNewOrder places the order after the group's last, and polls it.
func (w *worker) pollNewOrder() []*delivery {
	order := w.group.orders
	w.group.placeOrdersBetween(order, order+1)
	for end := time.Now().Add(shareTimeout); time.Now().Before(end); {
		if ds := w.poll(time.Until(end)); len(ds) > 0 {
			return ds
		}
	}
	w.Fatalf("stuck consumer: %s has not received order %d", w.name, order)
	return nil
}

// stop may stop the worker for good in another way than Close. The order that it holds then must get no bill.
func (w *worker) stop() {
	switch {
	case w.sometimes("a successor takes over a worker's pool", 2):
		w.takeOver()
	case w.hasFaults && w.group.mechanism == claimLog && w.sometimes("delete the claim log", 2):
		w.deleteClaimLog()
	case w.hasFaults && w.sometimes("close the netclient first", 2):
		w.closeClient()
	}
}

func (w *worker) takeOver() {
	successor := w.start("successor")
	defer successor.exit()
	successor.newPool(w.name, 2)
	if w.seen.note("a busy pool was taken over", w.oneIn(2)) {
		w.checkBillFails(w.pollNewOrder())
		w.close() // or its locks could expire meanwhile
	}
	testkit.Pause(takeoverDelay)
	w.checkPoolHasStopped(w.pool, isTakeover)
	if w.closed.IsZero() {
		w.checkConsumerErr(nil)
	}
}

func (w *worker) deleteClaimLog() {
	ds := w.pollNewOrder()
	_, err := w.newAdmin().DeleteTopic(w.ctx(), claimsTopic)
	require.NoError(w, err)
	w.checkBillFails(ds)
	w.checkConsumerErr(shareconsumer.ErrClaimLogLost)
	w.checkPoolRuns(w.pool)
}

func (w *worker) closeClient() {
	ds := w.pollNewOrder()
	w.client.Close()
	w.checkBillFails(ds)
	w.checkConsumerErr(kgo.ErrClientClosed)
	w.checkPoolHasStopped(w.pool, txnsession.IsFatal)
}

// checkBillFails requires that a worker which cannot continue is told so by its transaction too.
func (w *worker) checkBillFails(ds []*delivery) {
	if w.bill(ds) == nil {
		w.Errorf("not stopped: the transaction of %v has succeeded", ds)
	}
	w.rewind(ds)
}

package doctest_test

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

func billOrders(ctx context.Context, nc *netclient.Client, id string, bill func(*shareconsumer.Record) (*kgo.Record, error)) error {
	if err := shareconsumer.CreateClaimLog(ctx, nc, "ktxn-claims", nil); err != nil {
		return err
	}
	if err := shareconsumer.SetGroupConfig(ctx, nc, "billing", map[string]string{
		"share.auto.offset.reset": "earliest",       // Kafka's default skips what the topics have
		"share.isolation.level":   "read_committed", // and delivers aborted records
	}); err != nil {
		return err
	}
	consumer, err := shareconsumer.New(nc, "billing", shareconsumer.Topics("orders"),
		shareconsumer.ClaimLog("ktxn-claims"), shareconsumer.AutoRenew())
	if err != nil {
		return err
	}
	defer consumer.Close(ctx)
	session, err := txnsession.New(nc, id) // unique per worker, stable across restarts
	if err != nil {
		return err
	}
	defer session.Close(ctx)
	out, err := producer.New(session)
	if err != nil {
		return err
	}
	if err := session.Initialize(ctx); err != nil {
		return err
	}

	for ctx.Err() == nil {
		batch, err := consumer.Poll(ctx, 100)
		for _, e := range batch.Errs {
			slog.Warn("unable to read a partition", "err", e)
		}
		if err != nil {
			consumer.MarkAcks(kgo.AckRelease, batch.Records...)
			return err
		}

		// Do the work first. A record cannot be released once it is in the transaction.
		var billed []*shareconsumer.Record
		var bills []*kgo.Record
		for _, order := range batch.Records {
			b, err := bill(order)
			if err != nil {
				slog.Warn("unable to bill an order", "offset", order.Offset, "err", err)
				order.Ack(kgo.AckRelease) // redelivered, up to the delivery limit
				continue
			}
			billed, bills = append(billed, order), append(bills, b)
		}
		if len(billed) == 0 {
			continue
		}

		if err := session.Begin(ctx); err != nil {
			consumer.MarkAcks(kgo.AckRelease, billed...)
			return err
		}
		if err := consumer.AcknowledgeTransactionally(ctx, session, shareconsumer.Accept(billed...)...); err != nil {
			abortErr := session.Abort(ctx)
			consumer.MarkAcks(kgo.AckRelease, billed...) // Abort returns only the records that the transaction took
			lostLock := errors.Is(err, shareconsumer.ErrNotHeld) || errors.Is(err, shareconsumer.ErrDuplicate)
			if abortErr != nil || !lostLock {
				return errors.Join(err, abortErr)
			}
			continue
		}
		for _, b := range bills {
			out.Produce(ctx, b, nil) // Commit reports a failure
		}
		switch err := session.Commit(ctx); {
		case txnsession.IsAbortable(err):
			slog.Warn("commit failed", "err", err)
			if err := session.Abort(ctx); err != nil { // the next Poll returns the orders again
				return err
			}
			time.Sleep(time.Second)
		case err != nil:
			return err // even if the outcome is unknown, a restart bills no order twice
		}
	}
	return ctx.Err()
}

func TestBillOrdersBillsEachCommittedOrderOnce(t *testing.T) {
	for name, c := range map[string]struct {
		first func(bill *kgo.Record) error // what happens to the first bill for cake
		calls int                          // for cake
	}{
		"no failure":       {func(*kgo.Record) error { return nil }, 1},
		"slow work":        {func(*kgo.Record) error { time.Sleep(3 * time.Minute); return nil }, 1},
		"the work fails":   {func(*kgo.Record) error { return errors.New("no price") }, 2},
		"the commit fails": {func(b *kgo.Record) error { b.Value = make([]byte, 2<<20); return nil }, 2},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				till := e.initialized("till")
				e.begin(till, "aborted")
				require.NoError(t, till.Abort(t.Context()))
				e.write("tea", "cake")
				log := new(testkit.Log)
				nc, err := e.cluster.NewClient(kgo.WithLogger(log))
				require.NoError(t, err)
				defer nc.Close()
				calls := 0
				err = billOrders(e.timeout(4*time.Minute), nc, "biller-0", func(order *shareconsumer.Record) (*kgo.Record, error) {
					b := &kgo.Record{Topic: "bills", Value: order.Value}
					if string(order.Value) != "cake" {
						return b, nil
					}
					if calls++; calls > 1 {
						return b, nil
					}
					return b, c.first(b)
				})
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.Equal(t, c.calls, calls)
				e.requireCommitted("bills", "tea", "cake")
				require.Empty(t, log.Lines("group=billing"))
			})
		})
	}
}

func TestPackageExampleHasTheSameBillOrders(t *testing.T) {
	billOrdersIn := func(path string) string {
		source, err := os.ReadFile(filepath.Join(root, path))
		require.NoError(t, err)
		return regexp.MustCompile(`(?s)\nfunc billOrders\(.*?\n}\n`).FindString(string(source))
	}
	want := billOrdersIn("docs/reference/claim-log.md")
	require.NotEmpty(t, want)
	require.Equal(t, want, billOrdersIn("shareconsumer/example_transaction_test.go"))
}

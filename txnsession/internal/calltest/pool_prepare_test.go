package calltest_test

import (
	"context"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// prepare calls Pool.Prepare, and then acts as the committer.
func (c caller) prepare() {
	if c.depth >= maxDepth {
		return
	}
	var txn txnsession.PreparedTxn
	leave := c.serve(opLeavePrepare, func(ctx context.Context, work body) (err error) {
		txn, err = c.pool.Prepare(ctx, work)
		checkPrepareResult(c.T, txn, err)
		return err
	})
	if leave.err != nil || c.errs("forget a prepared transaction", 6) {
		return
	}
	c.think()
	committer := c.withoutSession().carefully()
	committer.ctx, committer.loan = context.Background(), leave.loan
	_ = committer.record(opCommitPrepared, func(ctx context.Context) error { return commitPrepared(ctx, c.client, txn) })
}

// commitPrepared passes the transaction through its text form, as a store would, and commits it.
func commitPrepared(ctx context.Context, client *netclient.Client, txn txnsession.PreparedTxn) error {
	stored, err := txnsession.ParsePreparedTxn(txn.String())
	if err != nil {
		return err
	}
	committer, err := txnsession.NewCommitter(client)
	if err != nil {
		return err
	}
	return committer.Commit(ctx, []txnsession.PreparedTxn{stored})[0].Err
}

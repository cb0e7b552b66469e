package doctest_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// dirStore keeps each transaction in a file of an existing directory.
type dirStore string

func (d dirStore) path(txn txnsession.PreparedTxn) string {
	return filepath.Join(string(d), fmt.Sprintf("%x.txn", sha256.Sum256([]byte(txn.String()))))
}

func (d dirStore) Save(_ context.Context, _ string, txn txnsession.PreparedTxn) error {
	f, err := os.Create(d.path(txn) + ".tmp") // so that Pending never reads half a text
	if err != nil {
		return err
	}
	_, err = f.WriteString(txn.String())
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), d.path(txn)); err != nil {
		return err
	}
	dir, err := os.Open(string(d))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

func (d dirStore) Pending(context.Context) (pending []txnsession.PreparedTxn, _ error) {
	files, err := os.ReadDir(string(d))
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		if filepath.Ext(file.Name()) != ".txn" {
			continue
		}
		text, err := os.ReadFile(filepath.Join(string(d), file.Name()))
		if errors.Is(err, fs.ErrNotExist) { // another process has finished it
			continue
		} else if err != nil {
			return nil, err
		}
		txn, err := txnsession.ParsePreparedTxn(string(text))
		if err != nil {
			return nil, err
		}
		pending = append(pending, txn)
	}
	return pending, nil
}

func (d dirStore) Finish(_ context.Context, txn txnsession.PreparedTxn, _ bool) error {
	if err := os.Remove(d.path(txn)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func TestHandOffThroughADirectorySurvivesAKill(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		db := dirStore(t.TempDir())
		requirePending := func(want int) []txnsession.PreparedTxn {
			pending, err := db.Pending(t.Context())
			require.NoError(t, err)
			require.Len(t, pending, want)
			return pending
		}
		halfSaved := filepath.Join(string(db), "killed.txn.tmp")
		require.NoError(t, os.WriteFile(halfSaved, []byte("ktxn1"), 0o600))

		e.write("tea")
		afterSave := txntest.Fault{Key: int16(kmsg.DescribeTransactions), Node: txntest.AnyNode, Action: txntest.Delay, Delay: time.Millisecond, Times: -1}
		e.killAt(e.cluster.Inject(afterSave), handOffWorker(db, "biller-a"))
		saved := requirePending(1)[0]
		require.NoError(t, db.Save(t.Context(), "", saved), "the worker retries Save")
		requirePending(1)
		e.requireCommitted("bills")

		e.write("cake")
		e.handOffAndCommit(db, "biller-b", time.Second) // only the store leads to the transaction of biller-a
		e.requireCommitted("bills", "tea", "cake")
		requirePending(0)
		require.NoError(t, db.Finish(t.Context(), saved, true), "a worker and the committer may both finish it")
	})
}

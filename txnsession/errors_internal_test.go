package txnsession

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
)

// An error says first what it means for the caller, and of which transactional ID.
func TestErrorTexts(t *testing.T) {
	inner := &Error{Op: "abort", TransactionalID: "orders-0", Err: context.DeadlineExceeded, flags: isNotCommitted}
	for want, e := range map[string]*Error{
		"txnsession: commit: another session has taken over orders-0: lost": {
			Op: "commit", TransactionalID: "orders-0", Err: errors.New("lost"), flags: isFenced | isFatal | isNotCommitted,
		},
		"txnsession: commit: the transaction of orders-0 is not committed: lost": {
			Op: "commit", TransactionalID: "orders-0", Err: errors.New("lost"), flags: isAbortable | isNotCommitted,
		},
		"txnsession: commit: it is not known whether the transaction of orders-0 is committed: lost": {
			Op: "commit", TransactionalID: "orders-0", Err: errors.New("lost"), flags: isUnknown,
		},
		"txnsession: abort: the transaction of orders-0 is not committed, but may still be open: lost": {
			Op: "abort", TransactionalID: "orders-0", Err: errors.New("lost"), flags: isUnknown | isNotCommitted,
		},
		`txnsession: produce: the transaction of "a\nb" can only be aborted: ` + kerr.InvalidTxnState.Error(): {
			Op: "produce", TransactionalID: "a\nb", Err: kerr.InvalidTxnState,
		},
		"txnsession: close: orders-0: abort: context deadline exceeded; closed": {
			Op: "close", TransactionalID: "orders-0", Err: errors.Join(inner, errors.New("closed")), flags: isClassified,
		},
		"txnsession: begin: orders-0: " + ErrState.Error() + "; the session is ready; allowed calls: Begin, Close": {
			Op: "begin", TransactionalID: "orders-0", State: StateReady, Allowed: []string{"Begin", "Close"}, Err: ErrState, flags: isNeverSent,
		},
		"txnsession: parse: wrapped: lost": {Op: "parse", Err: fmt.Errorf("wrapped: %w", errors.New("lost"))},
	} {
		require.Equal(t, want, e.Error())
	}
}

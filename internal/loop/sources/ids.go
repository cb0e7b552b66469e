package sources

import (
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
)

// IDs are the transactional IDs that a member alternates between. With two, a transaction never waits for the markers of
// the previous one. Package looptxn compares the pointers: a new *IDs gets new sessions, even for the same names.
type IDs struct{ Names []string }

// TwoIDs returns txnloop's pair of IDs for a base. Successors and ACLs depend on the format.
func TwoIDs(base string) *IDs { return &IDs{[]string{base + "/0", base + "/1"}} }

// NameIDsACL rewords an authorization error for one of a loop's transactional IDs, because an ACL on
// that ID alone would not help. base is what they all begin with, without the slash.
func NameIDsACL(err error, base string) error {
	if !errors.Is(err, kerr.TransactionalIDAuthorizationFailed) {
		return err
	}
	return &idsError{base + "/", err}
}

// idsError names the prefixed ACL that a loop's transactional IDs need.
type idsError struct {
	prefix string
	err    error
}

func (e *idsError) Error() string {
	return fmt.Sprintf("missing WRITE ACL on the transactional IDs with the prefix %q: %v", e.prefix, kerr.TransactionalIDAuthorizationFailed)
}

func (e *idsError) Unwrap() error { return e.err }

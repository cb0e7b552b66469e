package sources

// IDs are the transactional IDs that a member alternates between. With two, a transaction never waits for the markers of
// the previous one. Package looptxn compares the pointers: a new *IDs gets new sessions, even for the same names.
type IDs struct{ Names []string }

// TwoIDs returns txnloop's pair of IDs for a base. Successors and ACLs depend on the format.
func TwoIDs(base string) *IDs { return &IDs{[]string{base + "/0", base + "/1"}} }

package scheduler

import "slices"

// tokens numbers the successes of distinct records, beginning with 1. Each dead letter spends one: see [evidence].
type tokens struct {
	issued uint64   // the last token that was issued
	floor  uint64   // all tokens up to this one count as spent
	spent  []uint64 // the spent tokens above floor, sorted
}

// maxSpent limits tokens.spent. Beyond it, the floor rises.
const maxSpent = 4096

func (t *tokens) issue() uint64 {
	t.issued++
	return t.issued
}

// firstAfter returns the first unspent token after n.
func (t *tokens) firstAfter(n uint64) (token uint64, ok bool) {
	token = max(n, t.floor) + 1
	i, _ := slices.BinarySearch(t.spent, token)
	for ; i < len(t.spent) && t.spent[i] == token; i++ {
		token++
	}
	return token, token <= t.issued
}

func (t *tokens) isSpent(token uint64) bool {
	_, isListed := slices.BinarySearch(t.spent, token)
	isBelowFloor := token != 0 && token <= t.floor
	return isListed || isBelowFloor
}

// spendAfter spends the first unspent token after n.
func (t *tokens) spendAfter(n uint64) {
	token, _ := t.firstAfter(n)
	i, _ := slices.BinarySearch(t.spent, token)
	t.spent = slices.Insert(t.spent, i, token)
	if len(t.spent) > maxSpent {
		t.floor = t.spent[0]
		t.spent = t.spent[1:]
	}
}

// renew returns the token of a record that has succeeded again. If it is unspent, it is replaced by
// one that also counts for records that have failed since.
func (t *tokens) renew(token uint64) uint64 {
	if t.isSpent(token) {
		return token
	}
	t.revoke(token)
	return t.issue()
}

// revoke withdraws a record's token and returns 0, unless it has justified a dead letter already.
func (t *tokens) revoke(token uint64) uint64 {
	if token == 0 || t.isSpent(token) {
		return token
	}
	t.spendAfter(token - 1)
	return 0
}

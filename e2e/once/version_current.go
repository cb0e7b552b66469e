//go:build !released

package once

import "github.com/ktxn/ktxn/txnloop"

const committedByThisVersion = committedByCurrent

// versionOpts returns the options that a released txnloop may lack.
func versionOpts(j job) []txnloop.Opt {
	return []txnloop.Opt{txnloop.Concurrency(max(j.Concurrency, 1))}
}

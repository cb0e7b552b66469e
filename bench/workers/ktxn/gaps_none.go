//go:build basic || nogaps

package main

import "github.com/ktxn/ktxn/txnloop"

// commitPastGaps is never called: bench/run measures an earlier commit only with plain offsets.
func commitPastGaps() txnloop.Opt { return nil }

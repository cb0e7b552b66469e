//go:build !basic && !nogaps

package main

import "github.com/ktxn/ktxn/txnloop"

func commitPastGaps() txnloop.Opt { return txnloop.CommitPastGaps() }

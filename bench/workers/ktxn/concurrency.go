//go:build !basic

package main

import "github.com/ktxn/ktxn/txnloop"

func concurrency(n int) []txnloop.Opt {
	if n == 0 {
		return nil
	}
	return []txnloop.Opt{txnloop.Concurrency(n)}
}

func retriable(err error) error { return txnloop.Retriable(err) }

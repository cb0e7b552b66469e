//go:build basic

package main

import "github.com/ktxn/ktxn/txnloop"

// concurrency has no option to return: bench/run gives a basic worker no row that needs one.
func concurrency(int) []txnloop.Opt { return nil }

func retriable(err error) error { return err }

//go:build basic || nostate

package main

import (
	"time"

	"github.com/ktxn/ktxn/bench/internal/worker"
	"github.com/ktxn/ktxn/txnloop"
)

// These are never called: bench/run gives a worker without package state no row that needs them.

func batchWait(time.Duration) txnloop.Opt { return nil }

func shareSource(*worker.Job) (none txnloop.Source) { return none }

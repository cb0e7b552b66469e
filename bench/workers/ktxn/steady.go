//go:build !basic && !nostate

package main

import (
	"time"

	"github.com/ktxn/ktxn/bench/internal/worker"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
)

func batchWait(d time.Duration) txnloop.Opt { return txnloop.BatchWait(d) }

func shareSource(job *worker.Job) txnloop.Source {
	return txnloop.ShareGroup(job.Group, []string{job.Input}, shareconsumer.ClaimLog(job.ClaimLog))
}

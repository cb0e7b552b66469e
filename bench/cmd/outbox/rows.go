package main

import (
	"fmt"
	"time"

	"github.com/ktxn/ktxn/bench/internal/result"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
)

// defaultBatch gives ktxn's relay no BatchSize, and the plain relay usualBatch.
const defaultBatch = 0

// The relay's defaults, which its peers get too.
const (
	usualBatch   = 5000
	grownBatch   = 20_000
	pollInterval = 20 * time.Millisecond
)

const (
	partitions = 6
	valueSize  = 200
)

// row is a line of the table, the table of idle costs, or some lines of the table of -crowded.
type row struct {
	name, title, peer string
	metric            result.Metric
	rounds            int
	trials            [2]side // of ktxn and of the peer
	otherPeer         side    // if set, the peer with other settings; the faster of the two counts
	idleFor           time.Duration
	crowd             *crowd
	database          dbtest.Kind // if set, the row starts its own server
}

func allRows(scale float64) []row {
	scaled := func(n int) int { return int(float64(n) * scale) }
	rate := func(name, title, peer string, ours, theirs trial) row {
		return row{name: name, title: title, peer: peer, metric: result.Rate, trials: [2]side{ours, theirs}}
	}
	count, usual, large := result.Thousands, scaled(100_000), scaled(1_000_000)
	batches := func(batch, rows int) row {
		return rate(fmt.Sprint("drain/", batch), fmt.Sprintf("drain %s rows, batches of %s", count(rows), count(batch)), "plain relay",
			drain(ktxnRelay, batch, rows), drain(plainRelay, batch, rows))
	}
	defaults := func(name string, rows, size int) row {
		title := fmt.Sprintf("drain %s rows of %s bytes, default settings", count(rows), count(size))
		r := rate("drain/"+name, title, "plain relay",
			drain(ktxnRelay, defaultBatch, rows).withValues(size), drain(plainRelay, usualBatch, rows).withValues(size))
		r.otherPeer = drain(plainRelay, grownBatch, rows).withValues(size)
		return r
	}
	handler := func(name, title string, c consumer) row {
		marked := c
		marked.hasInbox = true
		return rate("inbox/"+name, "inbox, "+title, "no inbox", marked.trial, c.trial)
	}
	backlog := rate("backlog", "drain "+count(large)+" rows", "ktxn, "+count(usual)+" rows", drain(ktxnRelay, defaultBatch, large), drain(ktxnRelay, defaultBatch, usual))
	idleFor := time.Duration(scaled(10_000)) * time.Millisecond
	return append([]row{
		defaults("default", scaled(200_000), valueSize),
		defaults("1kB", usual, 1000),
		batches(usualBatch, usual),
		batches(grownBatch, scaled(200_000)),
		batches(1000, scaled(30_000)),
		batches(100, scaled(5000)),
		rate("watermill", "drain "+count(usual)+" rows", "watermill, "+count(scaled(2000))+" rows",
			drain(ktxnRelay, defaultBatch, usual), drain(watermillRelay, 0, scaled(2000))),
		backlog,
		{
			name: "latency", title: "latency from SQL commit to consumer", peer: "plain relay", metric: result.Latency,
			trials: [2]side{trickle(ktxnRelay, scaled(300)), trickle(plainRelay, scaled(300))},
		},
		handler("1", "one statement per record", consumer{records: scaled(15_000)}),
		handler("2", "two statements per record", consumer{records: scaled(8000), updatesBalance: true}),
		handler("concurrency", "one statement, Concurrency(16)", consumer{records: scaled(5000), concurrency: 16}),
		{name: "idle", title: "idle cost, CPU time per second", metric: result.Time, trials: [2]side{idleCPU(idleFor)}, idleFor: idleFor},
	}, inboxDatabaseRows(scale)...)
}

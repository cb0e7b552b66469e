package main

import (
	"context"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
)

// job is the configuration shared by the workers.
type job struct {
	name     string // of the group
	in, out  string // topics
	batch    int    // maximum lines per transaction
	shared   bool   // use a share group instead of a consumer group
	claimLog string // the topic of its claims; empty on a cluster with KIP-1289
}

// handlerTimeout is short because it determines the transaction timeout, which is 10 s
// longer.
const handlerTimeout = time.Second

// runWorker processes lines until ctx is done. In production each worker is a process.
func (j *job) runWorker(ctx context.Context, nc *netclient.Client, number int, handle txnloop.Handler) error {
	loop, err := txnloop.New(nc, j.source(number), handle,
		txnloop.MaxRecords(j.batch), txnloop.CommitEvery(0), // many transactions, even for a short text
		txnloop.HandlerTimeout(handlerTimeout), txnloop.StopTimeout(handlerTimeout))
	if err != nil {
		return err
	}
	return loop.Run(ctx)
}

func (j *job) source(number int) txnloop.Source {
	switch topics := []string{j.in}; {
	case j.claimLog != "":
		return txnloop.ShareGroup(j.name, topics, shareconsumer.ClaimLog(j.claimLog))
	case j.shared:
		return txnloop.ShareGroup(j.name, topics)
	default:
		// The instance ID is optional. With it, a restarted worker need not wait for the session
		// timeout.
		return txnloop.ConsumerGroup(j.name, topics, kgo.InstanceID(strconv.Itoa(number)))
	}
}

// countWords is the handler.
func (j *job) countWords(ctx context.Context, tx *txnloop.Tx, lines []*kgo.Record) error {
	for _, line := range lines {
		for word, n := range count(string(line.Value)) {
			tx.Produce(ctx, &kgo.Record{Topic: j.out, Key: []byte(word), Value: []byte(strconv.Itoa(n))}, nil)
		}
	}
	return nil
}

// count counts the words of a line.
func count(line string) map[string]int {
	counts := make(map[string]int)
	for _, word := range strings.FieldsFunc(strings.ToLower(line), func(r rune) bool {
		return !unicode.IsLetter(r) && r != '\''
	}) {
		if word = strings.Trim(word, "'"); word != "" {
			counts[word]++
		}
	}
	return counts
}

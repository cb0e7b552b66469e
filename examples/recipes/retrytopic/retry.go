// Package retrytopic moves failed records to a topic for delayed retries. See docs/recipes/retry-topic.md.
package retrytopic

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
)

const (
	retryTopic     = "webhooks-retry"
	retryDelay     = time.Minute
	maxAttempts    = 5
	attemptsHeader = "webhook-attempts"
)

// Sender delivers a webhook. It must be idempotent and safe for concurrent use.
type Sender func(context.Context, *kgo.Record) error

// Run runs one loop for new webhooks and another for retries.
func Run(ctx context.Context, nc *netclient.Client, send Sender) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, topic := range []string{"webhooks", retryTopic} {
		g.Go(func() error {
			loop, err := txnloop.New(nc, txnloop.ConsumerGroup("send-"+topic, []string{topic}),
				txnloop.Each(send.handle), txnloop.DeadLetters("webhooks-dead"))
			if err != nil {
				return err
			}
			return loop.Run(ctx)
		})
	}
	return g.Wait()
}

func (send Sender) handle(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	if wait := time.Until(r.Timestamp.Add(retryDelay)); r.Topic == retryTopic && wait > 0 {
		return txnloop.Postpone(wait)
	}
	sendCtx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	err := send(sendCtx, r)
	if err == nil {
		return nil
	}
	if ctx.Err() != nil { // the loop canceled the call, so this attempt does not count
		return txnloop.Retriable(err)
	}
	headers, attempts := countAttempt(r)
	if attempts >= maxAttempts {
		tx.Reject(r, err)
		return nil
	}
	tx.Produce(ctx, &kgo.Record{Topic: retryTopic, Key: r.Key, Value: r.Value, Headers: headers, Timestamp: time.Now()}, nil)
	return nil
}

func countAttempt(r *kgo.Record) (headers []kgo.RecordHeader, attempts int) {
	for _, h := range r.Headers {
		if h.Key != attemptsHeader {
			headers = append(headers, h)
		} else if n, err := strconv.Atoi(string(h.Value)); err == nil {
			attempts = n
		}
	}
	attempts++
	return append(headers, kgo.RecordHeader{Key: attemptsHeader, Value: fmt.Append(nil, attempts)}), attempts
}

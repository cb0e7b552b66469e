// Command librdkafka is the worker that measures confluent-kafka-go.
//
// It needs a C compiler and a large download. The underscore in the directory's name
// hides it from ./... and from go mod tidy, and it is built with -modfile=deps.mod.
package main

import (
	"context"
	"strings"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

func main() {
	worker.Main(func(job worker.Job) (worker.Client, error) { return &client{job}, nil })
}

type client struct{ job worker.Job }

func (c *client) Producer(ctx context.Context, id string) (worker.Producer, error) {
	p, err := kafka.NewProducer(&kafka.ConfigMap{
		"bootstrap.servers":    strings.Join(c.job.Brokers, ","),
		"transactional.id":     id,
		"compression.type":     c.job.Codec,
		"socket.nagle.disable": true,
		// Reports cost time, and the commit fails anyway if a record has failed.
		"go.delivery.reports": false,
		// Each of these unused channels would have room for a million entries.
		"go.events.channel.size":  1000,
		"go.produce.channel.size": 1,
	})
	if err != nil {
		return nil, err
	}
	if err := p.InitTransactions(ctx); err != nil {
		return nil, err
	}
	to := kafka.TopicPartition{Topic: &c.job.Topic, Partition: kafka.PartitionAny}
	return func(ctx context.Context, values [][]byte) error {
		if err := p.BeginTransaction(); err != nil {
			return err
		}
		for _, v := range values {
			if err := p.Produce(&kafka.Message{TopicPartition: to, Value: v}, nil); err != nil {
				return err
			}
		}
		return p.CommitTransaction(ctx)
	}, nil
}

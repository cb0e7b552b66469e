package main

import (
	"context"
	"fmt"
	"log"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

// warmJVM moves a JVM's own work out of the rounds: the page faults of its heap, and
// compiling. On a busy machine with few cores, the default of one optimizing compiler
// thread is behind for minutes.
const warmJVM = "-XX:+AlwaysPreTouch -XX:CICompilerCount=6"

// serverJVM has the collector's settings from Kafka's start script.
const serverJVM = warmJVM + " -Xms2g -Xmx2g -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35"

const serverProperties = `
# Kafka's defaults, where kafkatest has other values for quick tests.
transaction.state.log.num.partitions=50
transaction.abort.timed.out.transaction.cleanup.interval.ms=10000
broker.heartbeat.interval.ms=2000
log.cleaner.dedupe.buffer.size=134217728
# The controller must not fence a node that is busy creating 10,000 partitions.
broker.session.timeout.ms=60000
# With the default of 50, peers that open many connections would wait for TCP to retry.
socket.listen.backlog.size=1024
# Remove a deleted topic's files immediately.
log.segment.delete.delay.ms=100
log.initial.task.delay.ms=1000
`

func startKafka(ctx context.Context, tv0 bool) (*kafkatest.Cluster, error) {
	spec := kafkatest.Latest()
	if tv0 {
		spec = kafkatest.TV0()
	}
	log.Println("starting", spec)
	spec.JVM, spec.Overrides = serverJVM, serverProperties
	return kafkatest.Start(ctx, spec)
}

// isPreTV2 reports whether the finalized transaction.version is below 2.
func isPreTV2(ctx context.Context, brokers []string) (bool, error) {
	cl, err := kgo.NewClient(kgo.SeedBrokers(brokers...))
	if err != nil {
		return false, err
	}
	defer cl.Close()
	resp, err := kmsg.NewPtrApiVersionsRequest().RequestWith(ctx, cl)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if err != nil {
		return false, fmt.Errorf("query the brokers' transaction.version: %w", err)
	}
	for _, feature := range resp.FinalizedFeatures {
		if feature.Name == "transaction.version" {
			return feature.MaxVersionLevel < 2, nil
		}
	}
	return true, nil
}

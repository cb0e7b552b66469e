// Command librdkafka reads or copies a topic with confluent-kafka-go. ../doc.go describes the arguments and
// the commands.
//
// The underscore in the directory's name hides it from ./... and from go mod tidy, and it is built with
// -modfile=deps.mod, so that the module does not depend on librdkafka.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
)

const timeoutMillis = 60_000

var commands = make(chan string, 16)

func main() {
	go func() {
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			commands <- lines.Text()
		}
		os.Exit(0)
	}()
	consumer, err := kafka.NewConsumer(settings("consumer:"))
	if err != nil {
		log.Fatal(err)
	}
	if os.Args[1] == "read" {
		log.Fatal(read(consumer, os.Args[3]))
	}
	config := settings("producer:")
	(*config)["go.delivery.reports"] = false // the commit fails if a record has failed
	producer, err := kafka.NewProducer(config)
	if err != nil {
		log.Fatal(err)
	}
	go func() {
		for event := range producer.Events() { // Flush waits for events that nobody has read
			log.Print(event)
		}
	}()
	m := &member{consumer: consumer, producer: producer, input: os.Args[3], output: os.Args[4]}
	log.Fatal(m.run(context.Background()))
}

func settings(prefix string) *kafka.ConfigMap {
	config := kafka.ConfigMap{"bootstrap.servers": os.Args[2]}
	for _, arg := range os.Args {
		if setting, ok := strings.CutPrefix(arg, prefix); ok {
			key, value, _ := strings.Cut(setting, "=")
			config[key] = value
		}
	}
	return &config
}

func read(consumer *kafka.Consumer, topic string) error {
	if err := consumer.Subscribe(topic, nil); err != nil {
		return err
	}
	for {
		msg, err := consumer.ReadMessage(-1)
		if err != nil {
			return err
		}
		fmt.Printf("%s\n", msg.Value)
	}
}

type member struct {
	consumer      *kafka.Consumer
	producer      *kafka.Producer
	input, output string
	batch         []*kafka.Message
}

func (m *member) run(ctx context.Context) error {
	if err := errors.Join(m.producer.InitTransactions(ctx), m.consumer.Subscribe(m.input, m.rebalance)); err != nil {
		return err
	}
	for {
		if m.poll(); len(m.batch) == 0 {
			continue
		}
		err := m.commitBatch(ctx)
		if err == nil {
			fmt.Println("committed")
			continue
		}
		log.Print("aborting: ", err)
		if err := m.producer.AbortTransaction(ctx); err != nil {
			return err
		}
		fmt.Println("aborted")
		if err := m.rewind(); err != nil {
			return err
		}
	}
}

// poll replaces the batch with the messages that have arrived.
func (m *member) poll() {
	m.batch = nil
	for event := m.consumer.Poll(1000); event != nil; event = m.consumer.Poll(0) {
		if msg, ok := event.(*kafka.Message); ok {
			m.batch = append(m.batch, msg)
		} else {
			log.Print(event)
		}
	}
}

// rebalance runs inside Poll. The next owner of a revoked partition reads its part of the batch again.
func (m *member) rebalance(_ *kafka.Consumer, event kafka.Event) error {
	switch e := event.(type) {
	case kafka.AssignedPartitions:
		if m.consumer.GetRebalanceProtocol() == "COOPERATIVE" && len(e.Partitions) > 0 {
			m.assignAtCommitted(e.Partitions)
		}
	case kafka.RevokedPartitions:
		for _, p := range e.Partitions {
			m.batch = slices.DeleteFunc(m.batch, func(msg *kafka.Message) bool { return msg.TopicPartition.Partition == p.Partition })
		}
	}
	return nil
}

// assignAtCommitted takes the step that docs/migrating.md advises. Left to itself, librdkafka applies auto.offset.reset
// if its assignment changes while a transaction delays the offsets. It does not return an error, because
// confluent-kafka-go would ignore that and assign the partitions itself.
func (m *member) assignAtCommitted(partitions []kafka.TopicPartition) {
	hasError := func(p kafka.TopicPartition) bool { return p.Error != nil }
	for {
		committed, err := m.consumer.Committed(partitions, timeoutMillis)
		if err != nil || slices.ContainsFunc(committed, hasError) {
			log.Print("fetching the offsets again: ", err, committed)
			continue
		}
		if err := m.consumer.IncrementalAssign(committed); err != nil {
			log.Fatal(err)
		}
		return
	}
}

func (m *member) commitBatch(ctx context.Context) error {
	var command string
	select {
	case command = <-commands:
	default:
	}
	metadata, err := m.consumer.GetConsumerGroupMetadata()
	if err := errors.Join(err, m.producer.BeginTransaction()); err != nil {
		return err
	}
	next := make(map[int32]kafka.Offset)
	to := kafka.TopicPartition{Topic: &m.output, Partition: kafka.PartitionAny}
	for _, msg := range m.batch {
		if err := m.producer.Produce(&kafka.Message{TopicPartition: to, Key: msg.Key, Value: fmt.Appendf(nil, "%s librdkafka", msg.Value)}, nil); err != nil {
			return err
		}
		next[msg.TopicPartition.Partition] = msg.TopicPartition.Offset + 1
	}
	if left := m.producer.Flush(timeoutMillis); left > 0 {
		return fmt.Errorf("%d messages are not written", left)
	}
	if command == "abort" {
		return errors.New("told to abort")
	}
	haltIf(command == "halt after output")
	var offsets []kafka.TopicPartition
	for partition, offset := range next {
		offsets = append(offsets, kafka.TopicPartition{Topic: &m.input, Partition: partition, Offset: offset})
	}
	if err := m.producer.SendOffsetsToTransaction(ctx, offsets, metadata); err != nil {
		return err
	}
	haltIf(command == "halt after offsets")
	return m.producer.CommitTransaction(ctx)
}

func haltIf(isTold bool) {
	if isTold {
		fmt.Println("halted")
		<-commands
	}
}

// rewind returns to the first message of each partition in the batch. No partition can have been revoked since,
// because that takes a Poll.
func (m *member) rewind() error {
	isRewound := make(map[int32]bool)
	for _, msg := range m.batch {
		if p := msg.TopicPartition; !isRewound[p.Partition] {
			isRewound[p.Partition] = true
			if err := m.consumer.Seek(p, timeoutMillis); err != nil {
				return err
			}
		}
	}
	return nil
}

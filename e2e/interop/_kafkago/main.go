// Command kafkago reads a topic with the Reader of segmentio/kafka-go, as a member of a group and with ReadCommitted.
// ../doc.go describes the arguments.
//
// Like ../_librdkafka, it is built with -modfile=deps.mod, so that the module does not depend on kafka-go.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"

	"github.com/segmentio/kafka-go"
)

func main() {
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // after an error, the test is gone too
		os.Exit(0)
	}()
	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers:        strings.Split(os.Args[1], ","),
		Topic:          os.Args[2],
		GroupID:        os.Args[3],
		IsolationLevel: kafka.ReadCommitted,
		ErrorLogger:    log.Default(),
	})
	for {
		message, err := reader.ReadMessage(context.Background())
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%q\n", message.Value)
	}
}

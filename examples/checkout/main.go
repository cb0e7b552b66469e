// Command checkout is an HTTP service that writes each order and its payment atomically, with a
// publisher. It serves probes at /readyz and /livez and metrics at /metrics, and finishes its
// requests before it exits.
//
// By default, it sends orders to itself, breaks its connections to Kafka once, and then compares
// the topics with its responses. With -listen, it serves until SIGTERM or Ctrl-C instead, and needs
// the topics orders and payments.
//
//	go run -C examples/checkout .                            on an in-process cluster
//	go run -C examples/checkout . -brokers host:9092,...     on your cluster
//	go run -C examples/checkout . -brokers host:9092 -listen localhost:8080
//	curl -d id=1 -d item=tea -d amount=3 localhost:8080/orders
//
// service.go and endpoints.go contain the application code. demo.go and running.go run it and verify
// the result. The example is a module of its own, because it imports Prometheus's client.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	brokers := flag.String("brokers", "", "brokers as host:port,...; by default a cluster is started inside the process")
	listen := flag.String("listen", "", "serve at this address until stopped, instead of running the demonstration")
	instance := flag.String("instance", "", "with -listen, a name that no other running process has; the default is the host's name")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	var err error
	switch {
	case flag.NArg() > 0:
		err = fmt.Errorf("unexpected argument %q: see -help", flag.Arg(0))
	case *listen == "":
		err = demonstrate(ctx, *brokers, os.Stdout)
	default:
		err = listenAndServe(ctx, *brokers, *listen, *instance)
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "checkout:", err)
		os.Exit(2)
	}
}

func listenAndServe(ctx context.Context, brokers, address, instance string) (err error) {
	if brokers == "" {
		return errors.New("-listen needs -brokers")
	}
	if instance == "" {
		if instance, err = os.Hostname(); err != nil { // in Kubernetes, the pod's name
			return err
		}
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	if err != nil {
		return err
	}
	kafka := []kgo.Opt{kgo.SeedBrokers(strings.Split(brokers, ",")...)}
	return serve(ctx, listener, config{kafka: kafka, instance: instance, topics: topics{"orders", "payments"}})
}

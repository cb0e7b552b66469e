package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/plugin/ktxnprom"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txnsession"
)

const (
	// startTimeout ends the process if Kafka is unreachable at its start, with an error that says why.
	startTimeout = 30 * time.Second
	// shutdownTimeout lets the running requests finish. Each has 5 s, and Publish may take 10 s more.
	shutdownTimeout = 16 * time.Second
)

type config struct {
	kafka    []kgo.Opt // the brokers, and TLS and SASL if they need it
	instance string    // no other running process may have this name
	topics   topics
}

type topics struct{ orders, payments string }

// serve takes orders at listener until ctx is done, and then finishes the running requests.
func serve(ctx context.Context, listener net.Listener, cfg config) error {
	defer listener.Close()
	registry := prometheus.NewRegistry()
	nc, err := netclient.New(append([]kgo.Opt{netclient.WithHooks(ktxnprom.New(registry))}, cfg.kafka...)...)
	if err != nil {
		return err
	}
	defer nc.Close()
	starting, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	pub, err := startPublisher(starting, nc, cfg.instance)
	if err != nil {
		return err
	}
	slog.Info("listening", "address", listener.Addr().String())
	server := &http.Server{Handler: endpoints(pub, cfg.topics, registry), ReadHeaderTimeout: 10 * time.Second}
	return serveUntilDone(ctx, server, listener, pub)
}

func startPublisher(ctx context.Context, nc *netclient.Client, instance string) (*publisher.Publisher, error) {
	// After a crash, consumers wait until the open transactions time out, or a process with the same prefix starts.
	timeout := publisher.SessionOpts(txnsession.TransactionTimeout(10 * time.Second))
	pub, err := publisher.New(nc, "checkout-"+instance, timeout) // for instance "a", the IDs checkout-a-0 to checkout-a-31
	if err != nil {
		return nil, err
	}
	if err := pub.Initialize(ctx); err != nil {
		return nil, errors.Join(err, pub.Close(ctx))
	}
	return pub, nil
}

func serveUntilDone(ctx context.Context, server *http.Server, listener net.Listener, pub *publisher.Publisher) error {
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(listener) }()
	var serveErr error
	select {
	case serveErr = <-failed:
	case <-ctx.Done():
	}
	stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
	defer cancel()
	shutdownErr := server.Shutdown(stopping) // first, because the running requests still need the publisher
	return errors.Join(serveErr, shutdownErr, pub.Close(stopping))
}

func checkoutHandler(pub *publisher.Publisher, to topics) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), 5*time.Second)
		defer cancel()
		id := []byte(r.FormValue("id")) // chosen by the client, and the same in a retry
		if len(id) == 0 {
			http.Error(w, "send a form of at most 10 MB, with an id", http.StatusBadRequest)
			return
		}
		order := &kgo.Record{Topic: to.orders, Key: id, Value: []byte(r.FormValue("item"))}
		payment := &kgo.Record{Topic: to.payments, Key: id, Value: []byte(r.FormValue("amount"))}

		err := pub.Publish(ctx, order, payment)
		if err == nil { // both are committed, once
			w.WriteHeader(http.StatusCreated)
			return
		}
		slog.Error("checkout failed", "id", string(id), "err", err)
		status, advice := http.StatusInternalServerError, "the order may have been placed" // IsOutcomeUnknown
		switch {
		case errors.Is(err, publisher.ErrRejected): // a retry cannot help
			status, advice = http.StatusUnprocessableEntity, "the order is invalid"
		case txnsession.IsNotCommitted(err): // a retry is safe
			status, advice = http.StatusServiceUnavailable, "the order was not placed"
		}
		http.Error(w, fmt.Sprint(advice, ": ", err), status) // err names your brokers, so do not send it to the public
	}
}

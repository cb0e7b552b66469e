package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/examples/internal/examplekit"
)

const (
	demoOrders   = 600
	demoCallers  = 30
	oversizedID  = 100 // this order's item is too large for Kafka
	cutBeforeID  = 300 // the service's connections break before this order
	demoDeadline = 2 * time.Minute
)

// demonstrate runs the service under load. It returns an error if the topics contradict its responses.
func demonstrate(ctx context.Context, brokers string, out io.Writer) (err error) {
	ctx, cancel := context.WithTimeout(ctx, demoDeadline)
	defer cancel()
	logf := log.New(out, "", 0).Printf
	cluster, err := examplekit.Open(ctx, brokers)
	if err != nil {
		return err
	}
	defer cluster.Close()
	name := examplekit.Unique("demo")
	to := topics{name + "-orders", name + "-payments"}
	if err := cluster.CreateTopics(ctx, 3, nil, to.orders, to.payments); err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
		defer cancel()
		err = errors.Join(err, cluster.DeleteTopics(ctx, to.orders, to.payments))
	}()

	var network breakableNetwork
	s, err := start(ctx, config{kafka: append(cluster.Opts(), kgo.Dialer(network.dial)), instance: name, topics: to})
	if err != nil {
		return err
	}
	statuses, loadErr := sendOrders(ctx, s, func() { logf("fault    broke %d connections to Kafka", network.breakAll()) })
	metrics, metricsErr := s.get(ctx, "/metrics")
	if err := errors.Join(loadErr, metricsErr, s.stop()); err != nil {
		return err
	}
	for line := range strings.Lines(metrics.body) {
		if strings.HasPrefix(line, "ktxn_publisher_calls_total") || strings.HasPrefix(line, "ktxn_publisher_transactions_total") {
			logf("metric   %s", line)
		}
	}
	placed, err := verify(ctx, cluster, to, statuses)
	if err != nil {
		return err
	}
	logf("result   %d of %d orders are placed, each once and with its payment, as the responses said", placed, demoOrders)
	return nil
}

// sendOrders returns the status of the response to each order, by its ID. It calls fault midway.
func sendOrders(ctx context.Context, s *running, fault func()) ([]int, error) {
	statuses := make([]int, demoOrders)
	var next atomic.Int64
	callers, ctx := errgroup.WithContext(ctx)
	for range demoCallers {
		callers.Go(func() error {
			for id := next.Add(1) - 1; id < demoOrders; id = next.Add(1) - 1 {
				item := "tea"
				switch id {
				case oversizedID:
					item = strings.Repeat("x", 2<<20)
				case cutBeforeID:
					fault()
				}
				r, err := s.order(ctx, strconv.FormatInt(id, 10), item)
				if err != nil {
					return err
				}
				statuses[id] = r.status
			}
			return nil
		})
	}
	return statuses, callers.Wait()
}

// verify compares the committed records with the responses, and returns how many orders are placed.
func verify(ctx context.Context, cluster *examplekit.Cluster, to topics, statuses []int) (placed int, _ error) {
	orders, err := countByKey(ctx, cluster, to.orders)
	if err != nil {
		return 0, err
	}
	payments, err := countByKey(ctx, cluster, to.payments)
	if err != nil {
		return 0, err
	}
	if statuses[oversizedID] != http.StatusUnprocessableEntity {
		return 0, fmt.Errorf("the oversized order got status %d", statuses[oversizedID])
	}
	for id, status := range statuses {
		key := strconv.Itoa(id)
		mustExist := status == http.StatusCreated
		mayExist := mustExist || status == http.StatusInternalServerError
		isAsReported := orders[key] == 1 && mayExist || orders[key] == 0 && !mustExist
		if !isAsReported || payments[key] != orders[key] {
			return 0, fmt.Errorf("order %d got status %d, but has %d records and %d payments", id, status, orders[key], payments[key])
		}
		placed += orders[key]
	}
	if placed == 0 {
		return 0, errors.New("no order was placed")
	}
	return placed, nil
}

func countByKey(ctx context.Context, cluster *examplekit.Cluster, topic string) (map[string]int, error) {
	records, err := cluster.ReadResult(ctx, topic)
	counts := make(map[string]int)
	for _, r := range records {
		counts[string(r.Key)]++
	}
	return counts, err
}

// breakableNetwork dials connections that it can close again.
type breakableNetwork struct {
	mu    sync.Mutex
	conns []net.Conn
}

func (n *breakableNetwork) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conns = append(n.conns, conn)
	return conn, nil
}

// breakAll returns how many connections were open.
func (n *breakableNetwork) breakAll() (broken int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, conn := range n.conns {
		if conn.Close() == nil {
			broken++
		}
	}
	n.conns = nil
	return broken
}

// Command share measures a share consumer that accepts every record, or one that
// waits for records that do not come.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/report"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
)

func main() {
	brokers := flag.String("brokers", "127.0.0.1:41092", "bootstrap servers")
	group := flag.String("group", "", "share group, with share.auto.offset.reset=earliest")
	topic := flag.String("topic", "share", "topic")
	n := flag.Int("n", 500_000, "records to accept")
	most := flag.Int("max", 500, "records per Poll and per fetch (max.poll.records)")
	idle := flag.Duration("idle", 0, "how long to wait on an empty topic, instead")
	flag.Parse()
	if err := run(*brokers, *group, *topic, *n, *most, *idle); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
}

func run(brokers, group, topic string, n, most int, idle time.Duration) error {
	if group == "" {
		return errors.New("-group is required")
	}
	nc, err := netclient.New(kgo.SeedBrokers(strings.Split(brokers, ",")...))
	if err != nil {
		return err
	}
	defer nc.Close()
	c, err := shareconsumer.New(nc, group, shareconsumer.Topics(topic), shareconsumer.MaxRecords(int32(most)))
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	defer c.Close(ctx)
	if idle > 0 {
		return wait(ctx, c, idle)
	}

	var r *report.Run
	got, size := 0, 0
	for got < n {
		b, err := c.Poll(ctx, most)
		if err != nil {
			return err
		}
		if r == nil { // joining the group is not measured
			r = report.Begin()
			size = len(b.Records[0].Value)
		}
		got += len(b.Records)
		c.MarkAcks(kgo.AckAccept, b.Records...)
	}
	if _, err := c.FlushAcks(ctx); err != nil {
		return err
	}
	return r.End("share/ktxn", got, size, map[string]any{"max": most})
}

// wait polls for d. A first poll has joined the group before.
func wait(ctx context.Context, c *shareconsumer.Consumer, d time.Duration) error {
	poll := func(d time.Duration) error {
		ctx, cancel := context.WithTimeout(ctx, d)
		defer cancel()
		b, err := c.Poll(ctx, 1)
		switch {
		case len(b.Records) > 0:
			return errors.New("the topic is not empty")
		case !errors.Is(err, context.DeadlineExceeded):
			return err
		}
		return nil
	}
	if err := poll(8 * time.Second); err != nil {
		return err
	}
	r := report.Begin()
	if err := poll(d); err != nil {
		return err
	}
	return r.End("share/ktxn/idle", 1, 0, map[string]any{"idle_s": d.Seconds()})
}

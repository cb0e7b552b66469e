package examplekit

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/txntest"
)

// Cluster is the cluster that an example runs on. It is safe for concurrent use.
type Cluster struct {
	seeds []string
	own   *txntest.Cluster // nil if Open has not started it
	cl    *kgo.Client
}

// Open returns the cluster of brokers ("host:port,host:port"). If brokers is empty, it
// starts a cluster in this process, which other processes can connect to. It returns when a
// broker responds.
func Open(ctx context.Context, brokers string) (*Cluster, error) {
	c := &Cluster{seeds: strings.Split(brokers, ",")}
	if brokers == "" {
		own, err := txntest.Start(txntest.KIP939(), txntest.KIP1289(txntest.LocksHeld), txntest.KIP1309())
		if err != nil {
			return nil, fmt.Errorf("starting a cluster in the process: %w", err)
		}
		c.own, c.seeds = own, own.ListenAddrs()
	}
	var err error
	if c.cl, err = kgo.NewClient(c.Opts()...); err == nil {
		err = c.cl.Ping(ctx)
	}
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("cannot reach a broker at %s: %w", c.Brokers(), err)
	}
	return c, nil
}

// Brokers returns the addresses in the form that Open takes.
func (c *Cluster) Brokers() string { return strings.Join(c.seeds, ",") }

// Opts returns the options of a client for the cluster, in a new slice.
func (c *Cluster) Opts() []kgo.Opt {
	return []kgo.Opt{
		kgo.SeedBrokers(c.seeds...),
		// The example has just created its topics. By default, a client that does not
		// know their leaders yet refreshes metadata only after 5 s.
		kgo.MetadataMinAge(50 * time.Millisecond),
	}
}

// ReadCommitted returns what a read_committed consumer sees in a topic now. From Kafka 3.0 on, it
// first waits for the markers of transactions that have just ended.
func (c *Cluster) ReadCommitted(ctx context.Context, topic string) ([]*kgo.Record, error) {
	switch has, err := readback.HasListTransactions(ctx, c.cl); {
	case err != nil:
		return nil, err
	case has:
		return readback.Committed(ctx, c.Opts(), topic)
	}
	return readback.Visible(ctx, c.Opts(), topic)
}

// ReadResult waits until all transactions of a topic have ended, and returns the committed records.
func (c *Cluster) ReadResult(ctx context.Context, topic string) ([]*kgo.Record, error) {
	if err := readback.AwaitEnded(ctx, c.Opts(), topic); err != nil {
		return nil, err
	}
	return readback.Visible(ctx, c.Opts(), topic)
}

// ReadUncommitted returns every record of a topic, those of aborted and open
// transactions included.
func (c *Cluster) ReadUncommitted(ctx context.Context, topic string) ([]*kgo.Record, error) {
	return readback.All(ctx, c.Opts(), topic)
}

// Close closes the client, and the cluster if Open has started it.
func (c *Cluster) Close() {
	if c.cl != nil {
		c.cl.Close()
	}
	if c.own != nil {
		c.own.Close()
	}
}

// Unique returns prefix with a random suffix.
func Unique(prefix string) string {
	var b [4]byte
	_, _ = rand.Read(b[:]) // never fails
	return prefix + "-" + hex.EncodeToString(b[:])
}

// CreateTopics creates topics with the broker's default replication factor. It returns when
// they have leaders.
func (c *Cluster) CreateTopics(ctx context.Context, partitions int32, configs map[string]*string, topics ...string) error {
	created, err := kadm.NewClient(c.cl).CreateTopics(ctx, partitions, -1, configs, topics...)
	if err != nil {
		return err
	}
	if err := created.Error(); err != nil {
		return fmt.Errorf("creating %s: %w", strings.Join(topics, ", "), err)
	}
	return c.awaitLeaders(ctx, topics)
}

// awaitLeaders waits until all partitions have a leader: when a broker has responded to the
// CreateTopics request, others may not know the topics yet.
func (c *Cluster) awaitLeaders(ctx context.Context, topics []string) error {
	for {
		details, err := kadm.NewClient(c.cl).ListTopics(ctx, topics...)
		if err == nil {
			err = details.Error()
		}
		if err == nil {
			err = errors.Join(noLeaders(details)...)
		}
		if err == nil {
			return nil
		}
		if !errors.Is(err, kerr.UnknownTopicOrPartition) && !errors.Is(err, kerr.LeaderNotAvailable) {
			return err
		}
		if err := wait.SleepUnlessClosed(ctx, 50*time.Millisecond, nil); err != nil {
			return err
		}
	}
}

func noLeaders(details kadm.TopicDetails) []error {
	var errs []error
	details.EachPartition(func(p kadm.PartitionDetail) {
		if p.Err != nil {
			errs = append(errs, p.Err)
		} else if p.Leader < 0 {
			errs = append(errs, kerr.LeaderNotAvailable)
		}
	})
	return errs
}

// DeleteTopics deletes topics, unless Close will close the whole cluster.
func (c *Cluster) DeleteTopics(ctx context.Context, topics ...string) error {
	if c.own != nil {
		return nil
	}
	deleted, err := kadm.NewClient(c.cl).DeleteTopics(ctx, topics...)
	if err == nil {
		err = deleted.Error()
	}
	if err != nil {
		return fmt.Errorf("unable to delete the topics %s: %w", strings.Join(topics, ", "), err)
	}
	return nil
}

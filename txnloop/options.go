package txnloop

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop"
	"github.com/ktxn/ktxn/internal/optname"
	"github.com/ktxn/ktxn/internal/writer"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// Opt is an option for New. If one is given twice, the last one wins; ProducerOpts add up.
type Opt interface{ loopOpt() }

type opt func(*config)

func (opt) loopOpt() {}

type config struct {
	idPrefix       string
	members        int
	maxRecords     int
	handlerTimeout time.Duration
	commitEvery    time.Duration
	retryFor       time.Duration
	stopTimeout    time.Duration
	deadLetters    string
	hasDeadLetters bool
	producerOpts   []kgo.ProducerOpt
	oneTopic       bool // the producer ignores the Topic of records
}

// TransactionalIDs sets what the loop's transactional ids have before the group's name, for
// ACLs. It must be the same in every process. The default is nothing.
func TransactionalIDs(prefix string) Opt { return opt(func(c *config) { c.idPrefix = prefix }) }

// Members sets how many members of the group the loop runs. The default is 1. With more, the
// handler is called by several goroutines at once.
func Members(n int) Opt { return opt(func(c *config) { c.members = n }) }

// MaxRecords sets how many records a call of the handler gets at most, and in a share group
// also a fetch. The default is 500.
func MaxRecords(n int) Opt { return opt(func(c *config) { c.maxRecords = n }) }

// HandlerTimeout sets after how long the context of a call ends. The default is 30 s. Ten
// seconds later a rebalance goes on without the member, and the records of a share group are
// released. The transaction timeout is that time and CommitEvery, but at most 15 minutes.
func HandlerTimeout(d time.Duration) Opt { return opt(func(c *config) { c.handlerTimeout = d }) }

// CommitEvery sets for how long calls of the handler share a transaction, up to a minute. It
// is committed sooner if no records wait. The default is 100 ms. With 0, each call is a
// transaction. The next call may begin while one is committed.
func CommitEvery(d time.Duration) Opt {
	return opt(func(c *config) { c.commitEvery = min(d, time.Minute) })
}

// DeadLetters sets the topic for records that cannot be processed; it must exist. A dead
// letter is the record as it was read, with Kafka Connect's headers (__connect.errors.*) for
// its origin and the cause. Without the option, such a record ends Run.
func DeadLetters(topic string) Opt {
	return opt(func(c *config) { c.deadLetters, c.hasDeadLetters = topic, true })
}

// RetryFor sets how long a record may fail while others succeed. The default is one minute.
// If no other record succeeds, or there is none, it is retried without end: an outage makes
// no dead letters.
func RetryFor(d time.Duration) Opt { return opt(func(c *config) { c.retryFor = d }) }

// StopTimeout sets how long the handler may go on after the context of Run has ended. The
// default is 10 s.
func StopTimeout(d time.Duration) Opt { return opt(func(c *config) { c.stopTimeout = d }) }

// ProducerOpts sets options for [Tx.Produce], such as kgo.DefaultProduceTopic. New refuses
// those that [producer.New] does, and kgo.ManualFlushing. The default kgo.ProducerLinger is
// 10 ms, for which no commit waits.
func ProducerOpts(opts ...kgo.ProducerOpt) Opt {
	opts = slices.Clone(opts)
	return opt(func(c *config) { c.producerOpts = append(c.producerOpts, opts...) })
}

const (
	// commitMargin is the time that a member has for its commit after HandlerTimeout.
	commitMargin = 10 * time.Second
	// maxTransactionTimeout is Kafka's default for transaction.max.timeout.ms.
	maxTransactionTimeout = 15 * time.Minute
	maxHandlerTimeout     = 7 * 24 * time.Hour
	maxMaxRecords         = 1 << 30
)

func (c *config) rebalanceTimeout() time.Duration { return c.handlerTimeout + commitMargin }

func (c *config) transactionTimeout() txnsession.Opt {
	return txnsession.TransactionTimeout(min(c.rebalanceTimeout()+c.commitEvery, maxTransactionTimeout))
}

// allProducerOpts returns the loop's defaults and the user's options.
func (c *config) allProducerOpts() []kgo.ProducerOpt {
	standard := writer.DefaultOptions().BatchMaxBytes
	return append([]kgo.ProducerOpt{
		// Or the first record of a call would leave in a request of its own.
		kgo.ProducerLinger(10 * time.Millisecond),
		// A dead letter is larger than its record, which may have failed for its size. Only the
		// broker's limit counts for it.
		kgo.ProducerBatchMaxBytesFn(func(topic string) int32 {
			if topic == c.deadLetters {
				return maxHeldBytes
			}
			return standard(topic)
		}),
	}, c.producerOpts...)
}

var errNilOption = errors.New("an option is nil")

func newConfig(nc *netclient.Client, opts []Opt) (config, error) {
	c := config{members: 1, maxRecords: 500, handlerTimeout: 30 * time.Second, commitEvery: 100 * time.Millisecond, retryFor: time.Minute, stopTimeout: 10 * time.Second}
	for _, o := range opts {
		set, ok := o.(opt)
		if !ok {
			return c, errNilOption
		}
		set(&c)
	}
	errs := []error{c.readProducerOpts(nc)}
	must := func(ok bool, name string, is any, be string) {
		if !ok {
			errs = append(errs, fmt.Errorf("%s is %v; it must be %s", name, is, be))
		}
	}
	must(c.members > 0, "Members", c.members, "at least 1")
	must(c.maxRecords > 0 && c.maxRecords <= maxMaxRecords, "MaxRecords", c.maxRecords, fmt.Sprint("between 1 and ", maxMaxRecords))
	must(c.handlerTimeout > 0 && c.handlerTimeout <= maxHandlerTimeout, "HandlerTimeout", c.handlerTimeout, "more than 0, and at most a week")
	must(c.commitEvery >= 0, "CommitEvery", c.commitEvery, "0 or more")
	must(c.retryFor >= 0, "RetryFor", c.retryFor, "0 or more")
	must(c.stopTimeout >= 0, "StopTimeout", c.stopTimeout, "0 or more")
	must(c.deadLetters != "" || !c.hasDeadLetters, "DeadLetters", "empty", "a topic")
	return c, errors.Join(errs...)
}

func (c *config) readProducerOpts(nc *netclient.Client) error {
	if err := refuse(c.producerOpts); err != nil {
		return err
	}
	c.oneTopic = slices.ContainsFunc(c.producerOpts, func(o kgo.ProducerOpt) bool { return optname.Of(o) == "kgo.DefaultProduceTopicAlways" })
	p, err := producer.NewTransactional(nc, "unused", c.producerOpts...)
	if err != nil {
		return err
	}
	return p.Close(loop.Ended)
}

const (
	bySource  = "the source names the group and its topics"
	byTimeout = "it follows from HandlerTimeout"
	byCommit  = "the loop commits in its transactions"
	byLoop    = "the loop sees to that itself"
)

// ownOptions are the options that the loop sets itself, or cannot work with, and why.
var ownOptions = map[string]string{
	"kgo.SeedBrokers":          "the loop reads from the netclient's cluster",
	"kgo.ConsumerGroup":        bySource,
	"kgo.ShareGroup":           bySource,
	"kgo.ConsumeTopics":        bySource,
	"kgo.ConsumePartitions":    bySource,
	"kgo.DisableAutoCommit":    byCommit,
	"kgo.GreedyAutoCommit":     byCommit,
	"kgo.AutoCommitMarks":      byCommit,
	"kgo.AutoCommitInterval":   byCommit,
	"kgo.AutoCommitCallback":   byCommit,
	"kgo.BlockRebalanceOnPoll": byLoop,
	"kgo.KeepControlRecords":   byLoop,
	"kgo.ManualFlushing":       byLoop,
	"kgo.RebalanceTimeout":     byTimeout,
	"kgo.TransactionTimeout":   byTimeout,
	"kgo.TransactionalID":      "the loop makes its ids; TransactionalIDs sets how they begin",

	"producer.SessionOpts": "the loop makes its sessions; their timeout follows from HandlerTimeout",

	"shareconsumer.Topics":         bySource,
	"shareconsumer.ImplicitAcks":   byCommit,
	"shareconsumer.AutoRenew":      byLoop,
	"shareconsumer.ReleaseOnAbort": "each abort would use up a delivery",
	"shareconsumer.MaxRecords":     "use txnloop.MaxRecords",
}

// refuse returns an error for each of the loop's own options.
func refuse[O any](opts []O) error {
	var errs []error
	for _, o := range opts {
		if any(o) == nil {
			return errNilOption
		}
		if name := optname.Of(o); ownOptions[name] != "" {
			errs = append(errs, fmt.Errorf("leave out %s: %s", name, ownOptions[name]))
		}
	}
	return errors.Join(errs...)
}

// checkTopics returns an error unless there are topics, and dead letters go to none of them.
func (c *config) checkTopics(topics []string) error {
	switch {
	case len(topics) == 0 || slices.Contains(topics, ""):
		return errors.New("the source needs topics, and none with an empty name")
	case slices.Contains(topics, c.deadLetters):
		return fmt.Errorf("DeadLetters is %q, which the loop reads: they would go round without end", c.deadLetters)
	}
	return nil
}

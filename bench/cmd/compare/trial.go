package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/internal/result"
	"github.com/ktxn/ktxn/bench/internal/topic"
	"github.com/ktxn/ktxn/bench/internal/worker"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
)

// trial is a row while it is measured.
type trial struct {
	row
	topic      *topic.Topic    // the output of all sides
	changelog  *topic.Topic    // for Restore
	topics     []*topic.Topic  // all that are deleted with the row
	inputs     []string        // of each side, for Follow
	changelogs []*topic.Topic  // of each side, for Follow; nil if the side has no table
	claimLogs  []string        // of each side, for a share group
	ledgers    []*topic.Ledger // of each side, for Publish
	workers    []*process      // for each side; nil if none runs, and for Java
	pairs      []int           // of each side so far, for Tenants
	round      int             // counts from 0
	jobs       int             // done so far
	records    []int           // that each side's worker says it has committed

	stopBackground func() error // nil without background traffic
}

func newTrial(r row) *trial {
	n := len(r.sides)
	return &trial{row: r, workers: make([]*process, n), pairs: make([]int, n), records: make([]int, n), changelogs: make([]*topic.Topic, n)}
}

// setUp creates the topics of a trial and writes its input. The caller closes t, even after an error.
func (r *runner) setUp(ctx context.Context, t *trial, rounds int) (err error) {
	limited, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	t.job.Brokers, t.job.Partitions = r.brokers, t.partitions
	if t.topic, err = t.createTopic(limited); err != nil {
		return err
	}
	if t.background {
		other, err := t.createTopic(limited)
		if err != nil {
			return err
		}
		t.stopBackground = startBackground(ctx, t.job, other.Name, t.partitions)
	}
	switch t.job.Kind {
	case worker.Transact:
		return t.topic.CheckDistinctLeaders(limited)
	case worker.Publish:
		return t.createLedgers(limited)
	case worker.Copy, worker.Count:
		return r.useBacklog(limited, t, t.keyedBacklog())
	case worker.Drain:
		return r.setUpQueue(limited, t)
	case worker.Restore:
		return r.setUpRestore(limited, t)
	case worker.Follow:
		for range t.sides {
			input, err := t.createTopic(limited)
			if err != nil {
				return err
			}
			t.inputs = append(t.inputs, input.Name)
		}
		if t.job.CountsWhileFollowing() {
			return t.createChangelogs(limited)
		}
		if t.job.Shared {
			return t.createShareGroups(limited)
		}
	case worker.Share:
		// There is a turn to warm up, and each member has a first transaction and may fetch ahead.
		return t.setUpShare(limited, (rounds+1)*t.job.Transactions+3*t.job.IDs)
	case worker.Bill:
		return t.setUpShare(limited, t.job.Backlog/t.job.Records)
	}
	return nil
}

func (t *trial) createTopic(ctx context.Context) (*topic.Topic, error) {
	created, err := topic.Create(ctx, t.job.Brokers, t.partitions)
	if err == nil {
		t.topics = append(t.topics, created)
	}
	return created, err
}

// keyedBacklog returns the input of a loop in a consumer group.
func (r row) keyedBacklog() backlog {
	return backlog{records: cmp.Or(r.job.Backlog, backlogRecords), keys: cmp.Or(r.job.Keys, backlogKeys), partitions: r.partitions, size: r.job.Size}
}

// useBacklog makes b the input of a trial, and writes it unless an earlier row has.
func (r *runner) useBacklog(ctx context.Context, t *trial, b backlog) error {
	if r.backlogs[b] == nil {
		log.Println("writing the input of the loops")
		created, err := topic.Create(ctx, r.brokers, b.partitions)
		if err != nil {
			return err
		}
		if err := b.fill(ctx, r.brokers, created); err != nil {
			return errors.Join(err, created.Delete(ctx))
		}
		r.backlogs[b] = created
	}
	t.job.Input, t.job.Backlog = r.backlogs[b].Name, b.records
	return nil
}

func (t *trial) setUpShare(ctx context.Context, batches int) error {
	nc, err := netclient.New(kgo.SeedBrokers(t.job.Brokers...))
	if err != nil {
		return err
	}
	defer nc.Close()
	if err := t.createClaimLogs(ctx, nc); err != nil {
		return err
	}
	input, err := t.createTopic(ctx)
	if err != nil {
		return err
	}
	t.job.Input = input.Name
	// Each batch has the records of one transaction.
	b := backlog{records: batches * t.job.Records, partitions: t.partitions, size: t.job.Size, batch: t.job.Records}
	return b.fill(ctx, t.job.Brokers, input)
}

func (t *trial) createClaimLogs(ctx context.Context, nc *netclient.Client) error {
	create := func() (*topic.Topic, error) {
		return topic.CreateWith(t.job.Brokers, 1, func(created *topic.Topic) error {
			return shareconsumer.CreateClaimLog(ctx, nc, created.Name, nil)
		})
	}
	for range t.sides {
		claimLog, err := t.createApartFromOutput(ctx, create)
		if err != nil {
			return err
		}
		t.claimLogs = append(t.claimLogs, claimLog.Name)
	}
	return nil
}

// prefixOf returns the start of a side's transactional IDs and groups.
func (t *trial) prefixOf(side int) string { return fmt.Sprintf("%s-%d", t.topic.Name, side) }

// createApartFromOutput calls create until its topic has another leader than the output. A side whose topic
// happened to share that broker would save two round trips in every transaction.
func (t *trial) createApartFromOutput(ctx context.Context, create func() (*topic.Topic, error)) (*topic.Topic, error) {
	for {
		created, err := create()
		if err != nil {
			return nil, err
		}
		t.topics = append(t.topics, created)
		if shares, err := created.SharesLeaderByChance(ctx, t.topic); !shares {
			return created, err
		}
	}
}

// follow measures the running loop of a side.
func (t *trial) follow(ctx context.Context, job worker.Job, side int, p *process) (worker.Sample, error) {
	if t.metric == result.CPU {
		return measureSteady(ctx, job, t, p)
	}
	if !job.Tenants {
		return measureLatency(ctx, job, t.topic, func() {})
	}
	t.pairs[side]++
	return measureIsolation(ctx, job, t.topic, t.pairs[side]%2 == 0)
}

// check fails unless the topic has exactly the records that the workers have reported, and each side's
// changelog has counted them.
func (t *trial) check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	if t.job.Kind == worker.Publish {
		return t.checkLedgers(ctx)
	}
	total := 0
	for _, n := range t.records {
		total += n
	}
	if err := t.topic.Check(ctx, total, t.job.Size); err != nil {
		return fmt.Errorf("check the topic: %w", err)
	}
	return t.checkChangelogs(ctx)
}

func (t *trial) stopWorkers() {
	for _, p := range t.workers {
		p.stop()
	}
	clear(t.workers)
}

func (t *trial) close(ctx context.Context) (err error) {
	t.stopWorkers()
	if t.stopBackground != nil {
		err = t.stopBackground()
	}
	for _, created := range t.topics {
		err = errors.Join(err, created.Delete(ctx))
	}
	return err
}

package main

import (
	"context"
	"fmt"
	"log"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/bench/internal/setup"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

// cluster is a kind of Kafka that is started for some of the rows.
type cluster int

const (
	threeNodes cluster = iota
	sixNodes
	single
	singleTV0
)

// setting is where a row runs.
type setting struct {
	prefix, label string // of a row's name and title
	cluster       cluster
	roundTrip     time.Duration
}

var (
	near       = setting{"2ms/", "2 ms", threeNodes, 2 * time.Millisecond}
	far        = setting{"10ms/", "10 ms", threeNodes, 10 * time.Millisecond}
	sixNear    = setting{"six/2ms/", "six nodes, 2 ms", sixNodes, 2 * time.Millisecond}
	sixFar     = setting{"six/10ms/", "six nodes, 10 ms", sixNodes, 10 * time.Millisecond}
	oneNode    = setting{"tv2/", "one node", single, 0}
	oneNodeTV0 = setting{"tv0/", "one node, TV0", singleTV0, 0}
)

func (s setting) apply(rows ...row) []row {
	for i := range rows {
		r := &rows[i]
		r.name, r.title, r.setting, r.job.TV0 = s.prefix+r.name, s.label+": "+r.title, s, s.cluster == singleTV0
	}
	return rows
}

func (c cluster) nodes() int {
	switch c {
	case threeNodes:
		return 3
	case sixNodes:
		return 6
	}
	return 1
}

func (c cluster) isReplicated() bool { return c.nodes() > 1 }

func (c cluster) rows(all []row) []row {
	return slices.DeleteFunc(slices.Clone(all), func(r row) bool { return r.setting.cluster != c })
}

func (c cluster) start(ctx context.Context) (*kafkatest.Cluster, error) {
	spec := setup.Kafka(c.nodes())
	if c == singleTV0 {
		spec.TransactionVersion = 0
	}
	log.Println("starting Kafka", spec.Version, "on", count(spec.Nodes, "node"))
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

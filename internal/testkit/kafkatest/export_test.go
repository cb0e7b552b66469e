package kafkatest

import (
	"context"
	"time"
)

// What the tests of this package look at beside its surface.
var (
	Lease       = lease
	Cached      = cached
	PartitionOf = partitionOf
	NewDataDir  = newDataDir
)

// HastyConsole is ConsoleConsume with a first run that ends before any record can arrive.
func (c *Cluster) HastyConsole(ctx context.Context, topic string, want int) ([]string, error) {
	return c.console(ctx, topic, want, time.Millisecond, patientWait)
}

// AwaitCoordinators is the last step of Start.
func (c *Cluster) AwaitCoordinators(ctx context.Context) error { return c.awaitCoordinators(ctx) }

// Pid is the process of a node.
func (c *Cluster) Pid(id int) int { return c.nodes[id-1].process.Pid }

// Dir is where the nodes keep their files.
func (c *Cluster) Dir() string { return c.dir }

package shareconsumer_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// failingTask is a sink's task whose destination is down.
type failingTask struct{}

func (failingTask) Start(context.Context, sharesink.TaskContext) error { return nil }
func (failingTask) Stop(context.Context) error                         { return nil }

func (failingTask) Put(context.Context, []*shareconsumer.Record) error {
	return sharesink.Retriable(errors.New("down"))
}

// A sink keeps records for minutes, in a group without an isolation level, and rejects a damaged batch.
func TestSourceGetsNoWarningsOfAConsumer(t *testing.T) {
	on(t, testkit.Embedded, func(k *kit) {
		claims, said := withClaimLog(k).log, new(testkit.Log)
		k.write("a", "b")
		k.write("c")
		damage := k.damage(func(batch, _ []byte) []byte { return batch[:len(batch)-1] })
		defer damage.Remove()
		worker, err := sharesink.New(k.Client(kgo.WithLogger(said)), sharesink.Config{
			Group: k.group, Topics: []string{k.Topic}, Mode: sharesink.ExactlyOnce, TransactionalIDPrefix: "sink", ClaimLog: claims,
		}, func() sharesink.Task { return failingTask{} })
		require.NoError(k, err)
		ctx, cancel := context.WithTimeout(context.Background(), 4*time.Minute)
		defer cancel()
		require.NoError(k, worker.Run(ctx))
		require.NotEmpty(k, said.Lines("cannot be read and are rejected"), "the sink's own report")
		for _, w := range []string{saysExpired, saysForgotten, saysStaged, saysSecondMark, saysLeftAtClose, saysLastDelivery, saysUnreadable} {
			require.Empty(k, said.Lines(w))
		}
	})
}

package retrytopic

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// startCopying copies the records of the topics to "sent", each once check returns nil for it.
func startCopying(e *recipetest.Env, topics []string, check func(*kgo.Record) error, opts ...txnloop.Opt) {
	handle := func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		tx.Produce(ctx, &kgo.Record{Topic: "sent", Value: r.Value}, nil)
		return check(r)
	}
	e.Start(func(ctx context.Context, nc *netclient.Client) error {
		loop, err := txnloop.New(nc, txnloop.ConsumerGroup("send", topics), txnloop.Each(handle), opts...)
		if err != nil {
			return err
		}
		return loop.Run(ctx)
	})
}

func TestLongDelayBlocksAShortOneOnlyInItsOwnTopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := recipetest.New(t, txntest.InMemory(), txntest.SeedTopics(1, "long", "short", "sent"))
		e.Write("long", "ann", "1h")
		e.Write("long", "bob", "1s")
		e.Write("short", "cid", "2s")
		startCopying(e, []string{"long", "short"}, func(r *kgo.Record) error {
			delay, err := time.ParseDuration(string(r.Value))
			if wait := time.Until(r.Timestamp.Add(delay)); wait > 0 {
				return txnloop.Postpone(wait)
			}
			return err
		})
		<-time.After(10 * time.Second)
		require.Equal(t, []string{"2s"}, e.Values("sent"))
	})
}

func TestCommitPastGapsKeepsAKeysOrderWhileOtherKeysContinue(t *testing.T) {
	for name, c := range map[string]struct {
		opts      []txnloop.Opt
		meanwhile []string
	}{
		"Concurrency alone":   {[]txnloop.Opt{txnloop.Concurrency(4)}, nil},
		"with CommitPastGaps": {[]txnloop.Opt{txnloop.Concurrency(4), txnloop.CommitPastGaps()}, []string{"other"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := recipetest.New(t, txntest.InMemory(), txntest.SeedTopics(1, "webhooks", "sent"))
				e.Write("webhooks", "ann", "created", "deleted")
				e.Write("webhooks", "bob", "other")
				backAt := time.Now().Add(20 * time.Second)
				startCopying(e, []string{"webhooks"}, func(r *kgo.Record) error {
					if string(r.Value) == "created" && time.Now().Before(backAt) {
						return txnloop.RetryAfter(errors.New("unavailable"), time.Until(backAt))
					}
					return nil
				}, c.opts...)
				<-time.After(10 * time.Second)
				require.Equal(t, c.meanwhile, e.Values("sent"))
				require.Equal(t, []string{"created", "deleted"}, e.Await("sent", 3)[len(c.meanwhile):][:2])
			})
		})
	}
}

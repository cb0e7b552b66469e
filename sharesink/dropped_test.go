package sharesink_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

func TestDroppedRecordsAreWrittenOrDeadLetteredOnce(t *testing.T) {
	for name, tc := range map[string]struct{ isExactlyOnce, hasLetters bool }{
		"exactly once":                     {true, false},
		"exactly once, with dead letters":  {true, true},
		"at least once":                    {false, false},
		"at least once, with dead letters": {false, true},
	} {
		t.Run(name, func(t *testing.T) {
			runOn(t, embedded, 1, func(k *kit) {
				cfg := k.withClaimLog()
				if !tc.isExactlyOnce {
					cfg.Mode, cfg.TransactionalIDPrefix = sharesink.AtLeastOnce, ""
				}
				cfg.Tasks, cfg.DeadLetterTopic = 2, ""
				if tc.hasLetters {
					cfg.DeadLetterTopic = k.letters
				}
				newTask := func() sharesink.Task { return &task{put: k.mirror} }
				k.produce(2)
				w := k.run(k.nc, cfg, newTask)
				k.eventually(func() bool { return len(k.read(k.out)) == 2 }, "the first records are written")
				require.NoError(k, w.stop())

				k.produce(3)
				c, err := shareconsumer.New(k.nc, k.name, shareconsumer.Topics(k.in), shareconsumer.ClaimLog(cfg.ClaimLog))
				require.NoError(k, err)
				for range 5 * 3 { // each record's deliveries
					b, err := c.Poll(k.ctx(), 1)
					require.NoError(k, err)
					c.MarkAcks(kgo.AckRelease, b.Records...)
				}
				require.NoError(k, c.Close(k.ctx()))

				w = k.run(k.nc, cfg, newTask)
				bubble.Pass(3 * time.Minute) // long enough to find a record twice
				require.NoError(k, w.stop())
				if tc.hasLetters {
					require.Equal(k, once("", 2, 5), k.read(k.letters))
					require.Equal(k, once("out ", 0, 2), k.read(k.out))
				} else {
					require.Equal(k, once("out ", 0, 5), k.read(k.out))
				}
			})
		})
	}
}

func TestAtLeastOnceSinkCreatesAClaimLogUnlessKafkaMayDropRecords(t *testing.T) {
	for name, mayDrop := range map[string]bool{"default": false, "opted out": true} {
		t.Run(name, func(t *testing.T) {
			runOn(t, embedded, 1, func(k *kit) {
				cfg := k.baseConfig()
				cfg.KafkaMayDropRecords = mayDrop
				k.produce(2)
				w := k.run(k.nc, cfg, only(&task{put: k.mirror}))
				k.eventually(func() bool { return len(k.read(k.out)) == 2 }, "the records are written")
				require.NoError(k, w.stop())
				_, err := shareconsumer.BumpGeneration(k.ctx(), k.nc, "ktxn-claims", k.name)
				require.Equal(k, mayDrop, err != nil, "%v", err)
			})
		})
	}
}

// The changelog and docs/reference/sharesink.md advise the bump.
func TestRewoundAtLeastOnceSinkWritesItsRecordsAgainAfterABump(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		k.produce(2)
		w := k.run(k.nc, k.baseConfig(), only(&task{put: k.mirror}))
		k.eventually(func() bool { return len(k.read(k.out)) == 2 }, "the records are written")
		require.NoError(k, w.stop())
		moved, err := kadm.NewClient(k.nc.KgoClient()).AlterShareGroupOffsets(k.ctx(), k.name, kadm.Offsets{k.in: {0: {At: 0}}})
		require.NoError(k, errors.Join(err, moved.Error()))

		var puts atomic.Int64
		count := func(_ context.Context, _ sharesink.TaskContext, records []*shareconsumer.Record) error {
			puts.Add(int64(len(records)))
			return nil
		}
		refusing, err := sharesink.New(k.nc, k.baseConfig(), only(&task{put: count}))
		require.NoError(k, err)
		require.ErrorContains(k, refusing.Run(k.ctx()), "BumpGeneration")

		_, err = shareconsumer.BumpGeneration(k.ctx(), k.nc, "ktxn-claims", k.name)
		require.NoError(k, err)
		w = k.run(k.nc, k.baseConfig(), only(&task{put: count}))
		k.eventually(func() bool { return puts.Load() == 2 }, "the records are put again")
		require.NoError(k, w.stop())
	})
}

func TestKafkaMayDropRecordsExcludesAClaimLog(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		for _, cfg := range []sharesink.Config{k.atLeastOnce(), k.exactlyOnce()} {
			cfg.KafkaMayDropRecords = true
			_, err := sharesink.New(k.nc, cfg, only(new(task)))
			require.ErrorContains(k, err, "KafkaMayDropRecords")
		}
	})
}

func TestAcceptedRisksAreConfigured(t *testing.T) {
	cfg, err := sharesink.ParseConfig(map[string]string{"consumer.group.protocol": "share"}, map[string]string{
		"name": "a", "topics": "t", "kafka.may.drop.records": "true", "assume.group.is.set.up": "TRUE",
	})
	require.NoError(t, err)
	require.True(t, cfg.KafkaMayDropRecords)
	require.True(t, cfg.AssumeGroupIsSetUp)
}

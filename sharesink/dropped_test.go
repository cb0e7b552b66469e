package sharesink_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

func TestDroppedRecordsAreDeadLettered(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		cfg := k.withClaimLog()
		cfg.DeadLetterTopic, cfg.DeadLetterDropped, cfg.Tasks = k.letters, true, 2
		newTask := func() sharesink.Task { return &task{put: k.mirror} }
		k.produce(2)
		w := k.run(k.nc, cfg, newTask)
		k.eventually(func() bool { return len(k.read(k.out)) == 2 }, "the first records are committed")
		require.NoError(k, w.stop())

		k.produce(3)
		c, err := shareconsumer.New(k.nc, k.name, shareconsumer.Topics(k.in))
		require.NoError(k, err)
		for range 5 * 3 { // each record's deliveries
			b, err := c.Poll(k.ctx(), 1)
			require.NoError(k, err)
			c.MarkAcks(kgo.AckRelease, b.Records...)
		}
		require.NoError(k, c.Close(k.ctx()))

		w = k.run(k.nc, cfg, newTask)
		k.eventually(func() bool { return len(k.read(k.letters)) == 3 }, "the dropped records are dead-lettered")
		require.NoError(k, w.stop())
		require.Equal(k, once("", 2, 5), k.read(k.letters))
		require.Equal(k, once("out ", 0, 2), k.read(k.out))
	})
}

func TestDeadLetterDroppedNeedsExactlyOnceAndATopic(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		atLeastOnce := k.atLeastOnce()
		atLeastOnce.DeadLetterTopic = k.letters
		for _, cfg := range []sharesink.Config{atLeastOnce, k.exactlyOnce()} {
			cfg.DeadLetterDropped = true
			_, err := sharesink.New(k.nc, cfg, only(new(task)))
			require.ErrorContains(k, err, "DeadLetterDropped")
		}
	})
}

func TestDeadLetterDroppedIsConfigured(t *testing.T) {
	cfg, err := sharesink.ParseConfig(map[string]string{"consumer.group.protocol": "share"}, map[string]string{
		"name": "a", "topics": "t", "processing.guarantee": "exactly_once", "transactional.id.prefix": "a",
		"errors.deadletterqueue.topic.name": "letters", "errors.deadletterqueue.dropped.enable": "true",
	})
	require.NoError(t, err)
	require.True(t, cfg.DeadLetterDropped)
}

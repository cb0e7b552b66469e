package sharesink_test

import (
	"maps"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/sharesink"
)

var minimal = map[string]string{"name": "ledger", "topics": "entries"}

func TestParseConfigIgnoresConnectsOwnSettings(t *testing.T) {
	want, err := sharesink.ParseConfig(share, minimal)
	require.NoError(t, err)
	got, err := sharesink.ParseConfig(
		with(share, "internal.key.converter.schemas.enable", "false", "producer.acks", "all", "admin.sasl.mechanism", "PLAIN",
			"consumer.security.protocol", "SSL", "consumer.ssl.key.password", "${vault:kafka:key}", "request.timeout.ms", "9000",
			"config.providers", "vault", "config.providers.vault.class", "Vault", "topic.creation.enable", "false"),
		with(minimal, "topics.regex", "", "transforms", " ", "transforms.off.type", "Mask", "predicates", "",
			"errors.log.enable", "TRUE", "errors.log.include.messages", "false", "errors.retry.timeout", "-1", "errors.retry.delay.max.ms", "0",
			"errors.deadletterqueue.topic.name", "", "errors.deadletterqueue.topic.replication.factor", "3",
			"errors.deadletterqueue.context.headers.enable", "true", "config.action.reload", "none", "tasks.max.enforce", "true",
			"consumer.override.max.poll.interval.ms", "900000", "consumer.override.sasl.jaas.config", "x", "producer.override.linger.ms", "5"))
	require.NoError(t, err)
	require.Equal(t, want, got)

	got, err = sharesink.ParseConfig(share, with(minimal, "topics", "", "topics.regex", "entries-.*"))
	require.NoError(t, err)
	require.Empty(t, got.Topics)
}

func TestParseConfigPassesOtherKeysToTheTask(t *testing.T) {
	task := map[string]string{
		"connection.url": "postgres://db/ledger", "delimiter": "\t", "table.name.format": "${topic}", "password": "${env:PASSWORD}",
		"mode": "upsert", "file": "", "type.name": "doc", "topics.dir": "raw", "topic.prefix": "x", "rotate.interval.ms": "1",
		"tasks.0.sheet": "a", "errors.deadletterqueue.topic.partitions": "2", "errors.retry.attempts": "2", "transformer": "x",
		"bootstrap.servers": "target:9092", "consumer.max.poll.records": "1",
	}
	connector := with(minimal, "task.topic", "audit", "task.mode", "upsert")
	maps.Copy(connector, task)
	cfg, err := sharesink.ParseConfig(share, connector)
	require.NoError(t, err)
	require.Equal(t, with(task, "topic", "audit"), cfg.Task)
	require.Empty(t, cfg.Consumer)
}

func TestParseConfigNamesWhyItRejectsAKey(t *testing.T) {
	for _, tt := range []struct{ key, value, reason string }{
		{"tasks.maxx", "2", "did you mean tasks.max?"},
		{"tasks.mxa", "2", "did you mean tasks.max?"},
		{"max.tasks", "2", "did you mean tasks.max?"},
		{"TASKS_MAX", "2", "write task.TASKS_MAX"},
		{"topic.regex", "a", "did you mean topics.regex?"},
		{"error.tolerence", "all", "did you mean errors.tolerance?"},
		{"errors.deadletterqueue.topic", "dead", "did you mean errors.deadletterqueue.topic.name?"},
		{"errors.dead.letter.queue.topic.name", "dead", "did you mean errors.deadletterqueue.topic.name?"},
		{"processing.garantee", "exactly_once", "did you mean processing.guarantee?"},
		{"consumer.overrides.max.poll.records", "1", "did you mean consumer.override.max.poll.records?"},
		{"transform", "mask", "did you mean transforms?"},
		{"transforms", "mask", "in the task's Put"},
		{"transforms.mask.type", "Mask", "in the task's Put"},
		{"predicates", "isTombstone", "in the task's Put"},
		{"\ufeffconnection.url", "x", "byte order mark"},
		{"offset.flush.interval.ms", "1", "worker's properties"},
		{"errors.log.enable", "yes", "true, false"},
		{"errors.retry.timeout", "5m", "not a whole number"},
		{"password", "${vault:db:password}", `config provider "vault"`},
		{"consumer.override.bootstrap.servers", "other:9092", "only the cluster of its netclient"},
		{"producer.override.bootstrap.servers", "other:9092", "only the cluster of its netclient"},
		{"admin.override.bootstrap.servers", "other:9092", "only the cluster of its netclient"},
		{"url", "b", "conflicts with task.url"},
	} {
		t.Run(tt.key, func(t *testing.T) {
			_, err := sharesink.ParseConfig(with(share, "config.providers", "file, vault"), with(minimal, "task.url", "a", tt.key, tt.value))
			var ce *sharesink.ConfigError
			require.ErrorAs(t, err, &ce)
			require.Equal(t, tt.key, ce.Key)
			require.Contains(t, ce.Reason, tt.reason)
			require.NotContains(t, err.Error(), "\n", "there is one error")
		})
	}
	_, err := sharesink.ParseConfig(share, with(minimal, "transforms", "mask", "transforms.mask.type", "Mask"))
	require.ErrorContains(t, err, "transforms")
	require.NotContains(t, err.Error(), "\n", "there is one error")
}

func TestParseConfigAcceptsAWorkersVendorKeys(t *testing.T) {
	want, err := sharesink.ParseConfig(share, minimal)
	require.NoError(t, err)
	for _, key := range []string{
		"log4j.loggers", "confluent.license", "confluent.topic.bootstrap.servers", "replication.factor", "schemas.enable",
		"zookeeper.connect", "max.poll.records", "errors.log.enable", "timeout.ms", "client.rack", "config.provider.class", "",
		"consumer.interceptor.classes", "consumer.confluent.monitoring.interceptor.bootstrap.servers", "consumer.acme.token",
		"consumer.bootstrap.servers", "consumer.enable.metrics.push", "consumer.",
	} {
		got, err := sharesink.ParseConfig(with(share, "config.providers", "file", key, "${file:/secrets:key}"), minimal)
		require.NoError(t, err, key)
		require.Equal(t, want, got, key)
	}
}

func TestParseConfigFindsMistakesInWorkerKeys(t *testing.T) {
	for key, reason := range map[string]string{
		"offset.flush.intervall.ms":           "did you mean offset.flush.interval.ms?",
		"\ufeffoffset.flush.interval.ms":      "did you mean offset.flush.interval.ms?",
		"task.shutdown.timeout.ms":            "did you mean task.shutdown.graceful.timeout.ms?",
		"connector.client.override.policy":    "did you mean connector.client.config.override.policy?",
		"config.provider":                     "did you mean config.providers?",
		"consumer.max.pol.records":            "did you mean consumer.max.poll.records?",
		"consumers.max.poll.records":          "did you mean consumer.max.poll.records?",
		"CONSUMER_GROUP_PROTOCOL":             "did you mean consumer.group.protocol?",
		"consumer.isolation.levl":             "did you mean consumer.isolation.level?",
		"consumer.share.auto.offset.reset":    "SetGroupConfig",
		"processing.guarantee":                "connector's properties",
		"consumer.override.bootstrap.servers": "connector's properties",
	} {
		_, err := sharesink.ParseConfig(with(share, key, "1"), minimal)
		var ce *sharesink.ConfigError
		require.ErrorAs(t, err, &ce, key)
		require.Equal(t, key, ce.Key)
		require.Contains(t, ce.Reason, reason)
	}
}

func TestParseConfigAcceptsAnOverrideWithTheWorkersBrokers(t *testing.T) {
	worker, connector := with(share, "bootstrap.servers", "a:1,b:1"), with(minimal, "consumer.override.bootstrap.servers", "b:1, a:1")
	_, err := sharesink.ParseConfig(worker, connector)
	require.NoError(t, err)
	_, err = sharesink.ParseConfig(with(worker, "consumer.bootstrap.servers", "c:1"), connector)
	require.ErrorContains(t, err, "consumer.override.bootstrap.servers")
}

package sharesink

import (
	"slices"
	"strings"
)

// noEffect lists Kafka Connect's keys that ParseConfig accepts and ignores, by whose they are.
// An entry also stands for the keys below it, such as key.converter.schemas.enable.
var noEffect = map[string][]string{
	"worker": slices.Concat(connection, converters, []string{
		// How Connect's processes find each other and store their state.
		"config.storage", "connect.protocol", "group.id", "heartbeat.interval.ms", "inter.worker", "offset.flush.timeout.ms",
		"offset.storage", "rebalance.timeout.ms", "scheduled.rebalance.max.delay.ms", "session.timeout.ms", "status.storage",
		"worker.sync.timeout.ms", "worker.unsync.backoff.ms",
		// REST and plugins.
		"access.control", "config.providers", "internal.key.converter", "internal.value.converter", "listeners", "plugin",
		"response.http.headers.config", "rest",
		// Source connectors and Connect's other clients.
		"admin", "exactly.once.source.support", "producer", "topic.creation", "topic.tracking",
	}),
	"connector": slices.Concat(converters, []string{
		"admin.override", "config.action.reload", "connector.class", "connector.plugin.version", "producer.override", "tasks.max.enforce",
	}),
	"consumer": slices.Concat(connection, []string{
		"allow.auto.create.topics", "auto.commit.interval.ms", "check.crcs", "default.api.timeout.ms", "enable.auto.commit",
		"group.instance.id", "heartbeat.interval.ms", "max.partition.fetch.bytes", "max.poll.interval.ms",
		"partition.assignment.strategy", "session.timeout.ms",
		"confluent.monitoring.interceptor", "interceptor.classes",
	}),
}

// connection has the client settings that the netclient's options replace.
var connection = []string{
	"bootstrap.servers", "client.dns.lookup", "client.id", "connections.max.idle.ms", "metadata", "metric.reporters", "metrics",
	"receive.buffer.bytes", "reconnect.backoff", "request.timeout.ms", "retry.backoff", "sasl", "security", "send.buffer.bytes",
	"socket.connection.setup", "ssl",
}

var converters = []string{"header.converter", "key.converter", "value.converter"}

// unsupported has the consumer settings that a share group does not take from its consumers. Each value is the part of
// the error that says what to set instead.
var unsupported = map[string]string{
	"group.id":                            "share.group.id names the group",
	"consumer.override.group.id":          "share.group.id names the group",
	"consumer.group.id":                   "share.group.id names the group",
	"consumer.auto.offset.reset":          "it is a setting of the group: share.auto.offset.reset",
	"consumer.override.auto.offset.reset": "it is a setting of the group: share.auto.offset.reset",
	"consumer.isolation.level":            "it is a setting of the group: share.isolation.level",
	"consumer.override.isolation.level":   "it is a setting of the group: share.isolation.level",
}

// brokerOverrides point a connector's input or dead letters at a cluster other than the worker's.
var brokerOverrides = []string{
	"admin.override.bootstrap.controllers", "admin.override.bootstrap.servers",
	"consumer.override.bootstrap.servers", "producer.override.bootstrap.servers",
}

// brokersIn returns the sorted addresses of a bootstrap.servers value.
func brokersIn(list string) []string {
	return slices.Sorted(strings.FieldsSeq(strings.ReplaceAll(list, ",", " ")))
}

// hasNoEffect reports whether ParseConfig ignores a key. whose is "worker", "connector" or "consumer".
func hasNoEffect(whose, key string) bool {
	return slices.ContainsFunc(noEffect[whose], func(entry string) bool { return isAtOrBelow(key, entry) })
}

// isAtOrBelow reports whether key is parent, or begins with parent and a dot.
func isAtOrBelow(key, parent string) bool {
	rest, ok := strings.CutPrefix(key, parent)
	return ok && (rest == "" || rest[0] == '.')
}

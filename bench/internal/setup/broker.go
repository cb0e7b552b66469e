// Package setup has the broker settings and the data that the benchmarks share.
package setup

import "github.com/ktxn/ktxn/internal/testkit/kafkatest"

// Kafka returns the cluster of a benchmark. Several nodes are proxied, so that their round trip can be set.
func Kafka(nodes int) kafkatest.Spec {
	spec := kafkatest.Latest()
	spec.Nodes, spec.JVM, spec.Overrides = nodes, singleJVM, serverProperties
	if nodes > 1 {
		spec.Proxied, spec.JVM, spec.Overrides = true, replicatedJVM, serverProperties+replicatedProperties
	}
	return spec
}

// WarmJVM moves a JVM's own work out of the rounds: the page faults of its heap, and
// compiling. On a busy machine with few cores, the default of one optimizing compiler
// thread is behind for minutes.
const WarmJVM = "-XX:+AlwaysPreTouch -XX:CICompilerCount=6"

// singleJVM has the collector's settings from Kafka's start script.
const singleJVM = WarmJVM + " -Xms2g -Xmx2g -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35"

// replicatedJVM has only the quick compiler, since three nodes on few cores would take many
// minutes to optimize their code.
const replicatedJVM = "-Xms1g -Xmx1g -XX:+AlwaysPreTouch -XX:+UseSerialGC -XX:TieredStopAtLevel=1"

// replicatedProperties give each node the same number of coordinator partitions.
const replicatedProperties = `
transaction.state.log.num.partitions=6
offsets.topic.num.partitions=6
share.coordinator.state.topic.num.partitions=6
`

const serverProperties = `
# Kafka's defaults, where kafkatest has other values for quick tests.
transaction.state.log.num.partitions=50
transaction.abort.timed.out.transaction.cleanup.interval.ms=10000
broker.heartbeat.interval.ms=2000
log.cleaner.dedupe.buffer.size=134217728
# The controller must not fence a node that is busy creating 10,000 partitions.
broker.session.timeout.ms=60000
# With the default of 50, peers that open many connections would wait for TCP to retry.
socket.listen.backlog.size=1024
# The members of a share group wait this long for their partitions.
group.share.heartbeat.interval.ms=1000
# Remove a deleted topic's files immediately.
log.segment.delete.delay.ms=100
log.initial.task.delay.ms=1000
`

package bench;

import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.Stores;

/**
 * Counts the records of each key with Kafka Streams, exactly_once_v2 and an in-memory store. With a
 * slow handler, it has a thread for each partition.
 */
final class StreamsCount {
  /** Streams derives the changelog's name from this one, and cmd/compare creates that topic. */
  private static final String STORE = "counts";

  private final Meter meter;
  private final int threads;
  private final Map<TopicPartition, Long> committed = new HashMap<>();
  private final Set<Thread> working = new HashSet<>();

  private StreamsCount(Meter meter, int threads) {
    this.meter = meter;
    this.threads = threads;
  }

  static AutoCloseable start(Job job, Meter meter) {
    var count = new StreamsCount(meter, job.call() > 0 ? job.partitions() : 1);
    var config = StreamsCopy.config(job, job.group());
    config.setProperty("num.stream.threads", Integer.toString(count.threads));
    if (job.call() > 0) {
      // A thread joins a rebalance only when it polls. With the default of 1,000 records, that is every
      // 20 s, and the threads would take minutes to settle.
      config.setProperty("max.poll.records", "25");
      config.setProperty("heartbeat.interval.ms", "1000"); // as in txnloop
    }

    var topology = new StreamsBuilder();
    var input = topology.stream(job.input(), Consumed.with(Serdes.ByteArray(), Serdes.ByteArray()));
    if (job.call() > 0) {
      input = input.peek((key, value) -> sleep(job.call()));
    }
    count(input);
    return StreamsCopy.run(topology, config, meter, producerConfig -> count.new OffsetProducer(producerConfig));
  }

  static void count(KStream<byte[], byte[]> input) {
    input.groupByKey().count(Materialized.as(Stores.inMemoryKeyValueStore(STORE)));
  }

  private static void sleep(long nanos) {
    try {
      TimeUnit.NANOSECONDS.sleep(nanos);
    } catch (InterruptedException e) {
      throw new IllegalStateException(e);
    }
  }

  /**
   * The first thread to join gets all partitions, and passes them on in later rebalances. So the
   * ramp-up starts only when every thread has committed with a single partition.
   */
  private synchronized void report(Map<TopicPartition, OffsetAndMetadata> offsets) {
    int records = 0;
    for (var next : offsets.entrySet()) {
      records += (int) (next.getValue().offset() - committed.getOrDefault(next.getKey(), 0L));
      committed.put(next.getKey(), next.getValue().offset());
    }
    if (records > 0 && (threads == 1 || offsets.size() == 1)) {
      working.add(Thread.currentThread());
    }
    if (working.size() < threads) {
      meter.committedEarly(records);
    } else {
      meter.committed(records);
    }
  }

  /** Counts input records by their offsets, because the cache merges a key's changelog records. */
  private final class OffsetProducer extends KafkaProducer<byte[], byte[]> {
    private Map<TopicPartition, OffsetAndMetadata> uncommitted = Map.of();

    OffsetProducer(Map<String, Object> config) {
      super(config, new ByteArraySerializer(), new ByteArraySerializer());
    }

    @Override
    public void beginTransaction() {
      super.beginTransaction();
      uncommitted = Map.of();
    }

    @Override
    public void sendOffsetsToTransaction(Map<TopicPartition, OffsetAndMetadata> offsets, ConsumerGroupMetadata group) {
      super.sendOffsetsToTransaction(offsets, group);
      uncommitted = Map.copyOf(offsets);
    }

    @Override
    public void commitTransaction() {
      super.commitTransaction();
      report(uncommitted);
    }
  }
}

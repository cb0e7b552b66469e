package bench;

import io.confluent.parallelconsumer.PCRetriableException;
import io.confluent.parallelconsumer.ParallelConsumerOptions;
import io.confluent.parallelconsumer.ParallelConsumerOptions.CommitMode;
import io.confluent.parallelconsumer.ParallelConsumerOptions.ProcessingOrder;
import io.confluent.parallelconsumer.ParallelStreamProcessor;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Copies a topic with Confluent's Parallel Consumer in transactional mode, in order per key. */
final class ParallelCopy {
  // Positions in a tenant's value: see Go's handler.SetCall.
  private static final int FAILS_AT = 4;
  private static final int UNTIL_AT = 5;

  static AutoCloseable start(Job job, String group, Meter meter) {
    Map<String, Object> consumerConfig =
        Map.of(
            "bootstrap.servers", String.join(",", job.brokers()),
            "group.id", group,
            "enable.auto.commit", false,
            "auto.offset.reset", "earliest",
            "isolation.level", "read_committed");
    var producerConfig = new HashMap<String, Object>();
    job.producerConfig().forEach((key, value) -> producerConfig.put((String) key, value));
    producerConfig.put("transactional.id", group);

    var options =
        ParallelConsumerOptions.<byte[], byte[]>builder()
            .consumer(new KafkaConsumer<>(consumerConfig, new ByteArrayDeserializer(), new ByteArrayDeserializer()))
            .producer(new MeteredProducer(producerConfig, meter))
            .commitMode(CommitMode.PERIODIC_TRANSACTIONAL_PRODUCER)
            .ordering(ProcessingOrder.KEY)
            .maxConcurrency(job.concurrency())
            // No output is sent during a commit, so it gets as long a transaction as kgo.
            // For latency it gets 100 ms, as ktxn does.
            .commitInterval(job.tenants() ? Duration.ofMillis(100) : Duration.ofNanos(20 * job.call()))
            .allowEagerProcessingDuringTransactionCommit(true)
            // By default the buffer starts small, and takes longer than a turn to grow.
            .messageBufferSize(20 * job.concurrency())
            .build();
    var processor = ParallelStreamProcessor.createEosStreamProcessor(options);
    processor.subscribe(List.of(job.input()));
    processor.pollAndProduce(
        input -> {
          call(job, input.value());
          return new ProducerRecord<>(job.topic(), input.key(), input.value());
        });
    return processor;
  }

  private static void call(Job job, byte[] value) {
    if (job.tenants() && System.currentTimeMillis() > ByteBuffer.wrap(value).getLong(UNTIL_AT)) {
      return;
    }
    long end = System.nanoTime() + job.call();
    for (long left = job.call(); left > 0; left = end - System.nanoTime()) {
      LockSupport.parkNanos(left);
    }
    if (job.tenants() && value[FAILS_AT] != 0) {
      throw new PCRetriableException("injected handler failure");
    }
  }
}

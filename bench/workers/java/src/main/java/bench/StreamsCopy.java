package bench;

import java.nio.file.Path;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.function.Function;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.processor.internals.DefaultKafkaClientSupplier;

/** Copies a topic with Kafka Streams and exactly_once_v2. If the job has keys, it also counts the records of each. */
final class StreamsCopy {
  static AutoCloseable start(Job job, String group, Meter meter) {
    var topology = new StreamsBuilder();
    var input = topology.stream(job.input(), Consumed.with(Serdes.ByteArray(), Serdes.ByteArray()));
    input.to(job.topic());
    boolean counts = job.keys() > 0;
    if (counts) {
      StreamsCount.count(input);
    }
    var config = config(job, counts ? job.group() : group);
    return run(topology, config, meter, producerConfig -> new MeteredProducer(producerConfig, meter));
  }

  /** Returns how many requests the application's consumers, producers and admin client have sent. */
  static long requestsOf(KafkaStreams streams) {
    var clients = Set.of("consumer-metrics", "producer-metrics", "admin-client-metrics");
    return streams.metrics().values().stream()
        .filter(m -> m.metricName().name().equals("request-total") && clients.contains(m.metricName().group()))
        .mapToLong(m -> ((Number) m.metricValue()).longValue())
        .sum();
  }

  static Properties config(Job job, String group) {
    var config = new Properties();
    config.setProperty("bootstrap.servers", String.join(",", job.brokers()));
    config.setProperty("application.id", group);
    config.setProperty("processing.guarantee", "exactly_once_v2");
    config.setProperty("state.dir", Path.of(job.payload()).resolveSibling("streams").toString());
    for (String key : new String[] {"compression.type", "batch.size"}) {
      config.setProperty("producer." + key, job.producerConfig().getProperty(key));
    }
    return config;
  }

  static AutoCloseable run(
      StreamsBuilder topology, Properties config, Meter meter, Function<Map<String, Object>, Producer<byte[], byte[]>> newProducer) {
    var clients =
        new DefaultKafkaClientSupplier() {
          @Override
          public Producer<byte[], byte[]> getProducer(Map<String, Object> producerConfig) {
            return newProducer.apply(producerConfig);
          }
        };
    var streams = new KafkaStreams(topology.build(), config, clients);
    streams.setUncaughtExceptionHandler(
        cause -> {
          meter.fail(cause);
          return StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
        });
    streams.start();
    return streams;
  }
}

package bench;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.apache.flink.connector.kafka.sink.internal.FlinkKafkaInternalProducer;

/**
 * Makes the calls of Flink's KafkaCommitter: one producer takes on the identity of one prepared
 * transaction after another.
 */
final class FlinkCommitter implements Worker.Client {
  private record Prepared(String id, long producerId, short epoch) {
    static Prepared parse(String line) {
      String[] fields = line.split(" ");
      return new Prepared(fields[0], Long.parseLong(fields[1]), Short.parseShort(fields[2]));
    }
  }

  private final FlinkKafkaInternalProducer<byte[], byte[]> producer;

  FlinkCommitter(Job job) {
    producer = new FlinkKafkaInternalProducer<>(job.producerConfig(), job.prefix());
  }

  @Override
  public Sample run(Job job) throws Exception {
    List<Prepared> txns = Files.readAllLines(Path.of(job.prepared())).stream().map(Prepared::parse).toList();
    long cpuBefore = Sample.cpuTime();
    long began = System.nanoTime();
    for (Prepared txn : txns) {
      producer.setTransactionId(txn.id());
      producer.resumeTransaction(txn.producerId(), txn.epoch());
      producer.commitTransaction();
    }
    return new Sample(txns.size(), txns.size(), System.nanoTime() - began, Sample.cpuTime() - cpuBefore, 0);
  }

  @Override
  public void close() {
    producer.close();
  }
}

package bench;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.function.IntFunction;
import java.util.stream.IntStream;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;

/** A KafkaProducer and a thread for each transactional ID. */
final class Producers implements Worker.Client {
  private final ExecutorService threads = Executors.newCachedThreadPool();
  private final List<KafkaProducer<byte[], byte[]>> producers;
  private final byte[][] values;

  Producers(Job job) throws Exception {
    byte[] payload = Files.readAllBytes(Path.of(job.payload()));
    values = new byte[payload.length / job.size()][];
    Arrays.setAll(values, i -> Arrays.copyOfRange(payload, i * job.size(), (i + 1) * job.size()));
    producers = inParallel(job.ids(), i -> initialize(job, job.prefix() + "-" + i));
  }

  @Override
  public Sample run(Job job) {
    long cpuBefore = Sample.cpuTime();
    long began = System.nanoTime();
    var perId = inParallel(job.ids(), i -> transactUntil(began + job.duration(), producers.get(i), job));
    long cpu = Sample.cpuTime() - cpuBefore;

    var latencies = new ArrayList<Long>();
    perId.forEach(latencies::addAll);
    Collections.sort(latencies);
    long wall = latencies.stream().mapToLong(Long::longValue).sum() / job.ids(); // as in Go
    int n = latencies.size();
    return new Sample(n, n * job.records(), wall, cpu, latencies.get(n * 99 / 100));
  }

  @Override
  public void close() {
    producers.forEach(KafkaProducer::close);
    threads.shutdown();
  }

  private static KafkaProducer<byte[], byte[]> initialize(Job job, String id) {
    var config = job.producerConfig();
    config.setProperty("transactional.id", id);
    var producer = new KafkaProducer<byte[], byte[]>(config);
    producer.initTransactions();
    return producer;
  }

  /** Returns how long each transaction took. */
  private List<Long> transactUntil(long deadline, KafkaProducer<byte[], byte[]> producer, Job job) {
    var latencies = new ArrayList<Long>();
    int sent = 0;
    do {
      long began = System.nanoTime();
      producer.beginTransaction();
      for (int i = 0; i < job.records(); i++) {
        producer.send(new ProducerRecord<>(job.topic(), values[sent++ % values.length]));
      }
      producer.commitTransaction(); // ends the linger, and throws if a record has failed
      latencies.add(System.nanoTime() - began);
    } while (System.nanoTime() - deadline < 0);
    return latencies;
  }

  private <T> List<T> inParallel(int n, IntFunction<T> task) {
    var started =
        IntStream.range(0, n).mapToObj(i -> CompletableFuture.supplyAsync(() -> task.apply(i), threads)).toList();
    return started.stream().map(CompletableFuture::join).toList();
  }
}

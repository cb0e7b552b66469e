import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.PreparedTxnState;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Reads or copies a topic with Java's client. ../doc.go describes the arguments and the commands. */
public class Client {
  private static final BlockingQueue<String> commands = new LinkedBlockingQueue<>();

  public static void main(String[] args) {
    if (args[0].equals("parse")) {
      System.out.println(new PreparedTxnState(args[1]));
      return;
    }
    new Thread(() -> {
      new BufferedReader(new InputStreamReader(System.in)).lines().forEach(commands::add);
      Runtime.getRuntime().halt(0);
    }).start();
    try {
      var consumer = new KafkaConsumer<>(settings(args, "consumer:"), new StringDeserializer(), new StringDeserializer());
      if (args[0].equals("read")) {
        read(consumer, args[2]);
      } else {
        copy(consumer, new KafkaProducer<>(settings(args, "producer:"), new StringSerializer(), new StringSerializer()), args[2], args[3]);
      }
    } catch (Throwable e) {
      e.printStackTrace();
      Runtime.getRuntime().halt(1);
    }
  }

  private static Properties settings(String[] args, String prefix) {
    var settings = new Properties();
    settings.put("bootstrap.servers", args[1]);
    for (String arg : args) {
      if (arg.startsWith(prefix)) {
        String[] setting = arg.substring(prefix.length()).split("=", 2);
        settings.put(setting[0], setting[1]);
      }
    }
    return settings;
  }

  private static void read(KafkaConsumer<String, String> consumer, String topic) {
    consumer.subscribe(List.of(topic));
    while (true) {
      consumer.poll(Duration.ofSeconds(1)).forEach(record -> System.out.println(record.value()));
    }
  }

  private static void copy(KafkaConsumer<String, String> consumer, KafkaProducer<String, String> producer, String input, String output)
      throws InterruptedException {
    producer.initTransactions();
    consumer.subscribe(List.of(input));
    while (true) {
      var records = consumer.poll(Duration.ofSeconds(1));
      if (records.isEmpty()) {
        continue;
      }
      var member = consumer.groupMetadata();
      String command = commands.poll();
      try {
        producer.beginTransaction();
        Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
        for (var record : records) {
          producer.send(new ProducerRecord<>(output, record.key(), record.value() + " java"));
          offsets.put(new TopicPartition(input, record.partition()), new OffsetAndMetadata(record.offset() + 1));
        }
        producer.flush();
        if ("abort".equals(command)) {
          throw new KafkaException("told to abort");
        }
        haltIf("halt after output".equals(command));
        producer.sendOffsetsToTransaction(offsets, member);
        haltIf("halt after offsets".equals(command));
        producer.commitTransaction();
        System.out.println("committed");
      } catch (KafkaException e) {
        System.err.println("aborting: " + e);
        producer.abortTransaction(); // throws if the error was fatal
        System.out.println("aborted");
        rewind(consumer);
      }
    }
  }

  private static void haltIf(boolean isTold) throws InterruptedException {
    if (isTold) {
      System.out.println("halted");
      commands.take();
    }
  }

  /** Returns to the group's offsets, as Kafka's example of a transactional processor does. */
  private static void rewind(KafkaConsumer<String, String> consumer) {
    var committed = consumer.committed(consumer.assignment());
    for (var partition : consumer.assignment()) {
      var offset = committed.get(partition);
      consumer.seek(partition, offset == null ? 0 : offset.offset());
    }
  }
}

package bench;

import com.google.gson.annotations.SerializedName;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** The fields of Go's worker.Job that this worker needs. Times are in nanoseconds. */
record Job(
    String kind,
    List<String> brokers,
    String topic,
    long duration,
    int ids,
    String prefix,
    int records,
    String payload,
    int size,
    String codec,
    String prepared,
    String input,
    int backlog,
    @SerializedName("ramp_up") long rampUp,
    int concurrency,
    long call,
    boolean tenants,
    int keys,
    int partitions,
    String group) {

  Properties producerConfig() {
    var config = new Properties();
    config.setProperty("bootstrap.servers", String.join(",", brokers));
    config.setProperty("key.serializer", ByteArraySerializer.class.getName());
    config.setProperty("value.serializer", ByteArraySerializer.class.getName());
    config.setProperty("compression.type", codec);
    if (records != 1) {
      config.setProperty("batch.size", "1000000"); // the other clients' default; Java's is 16 KB
    }
    return config;
  }
}

package bench;

import org.apache.kafka.streams.KafkaStreams;

/** Runs the jobs that copy or count a topic. Each copy or count job has a new group. */
final class Loops implements Worker.Client {
  interface Starter {
    /** Starts to copy the input. Closing the result finishes its transactions. */
    AutoCloseable start(Job job, String group, Meter meter) throws Exception;
  }

  private final Starter starter;
  private int groups;
  private AutoCloseable following;

  Loops(Starter starter) {
    this.starter = starter;
  }

  @Override
  public Sample run(Job job) throws Exception {
    if (job.kind().equals("report")) {
      return new Sample(0, 0, 0, Sample.cpuTime(), 0, StreamsCopy.requestsOf((KafkaStreams) following));
    }
    var meter = new Meter(job);
    String group = job.prefix() + "-" + ++groups;
    if (job.kind().equals("follow")) {
      following = following == null ? starter.start(job, group, meter) : following;
      return Sample.NONE;
    }
    try (var loop = starter.start(job, group, meter)) {
      meter.await();
    }
    return meter.sample();
  }

  @Override
  public void close() throws Exception {
    if (following != null) {
      following.close();
    }
  }
}

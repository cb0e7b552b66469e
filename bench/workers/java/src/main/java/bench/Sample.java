package bench;

/** The fields of Go's worker.Sample that this worker measures. Times are in nanoseconds. */
record Sample(int units, int records, long wall, long cpu, long p99, long requests) {
  static final Sample NONE = new Sample(0, 0, 0, 0, 0);

  Sample(int units, int records, long wall, long cpu, long p99) {
    this(units, records, wall, cpu, p99, 0);
  }

  /** Returns the CPU time that all threads of this process have used. */
  static long cpuTime() {
    return ProcessHandle.current().info().totalCpuDuration().orElseThrow().toNanos();
  }
}

# Run with: promtool test rules alerts_test.yml
# Each check lists all alerts that are firing at that time.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: an idle loop
    interval: 1m
    input_series:
      - {series: 'ktxn_loop_ready{group="billing"}', values: '0 1x59'}
      - {series: 'ktxn_loop_failing{group="billing"}', values: '0x60'}
      - {series: 'ktxn_dead_letters_total{group="billing"}', values: '0x60'}
      - {series: 'ktxn_discarded_records_total{group="billing"}', values: '0x60'}
      - {series: 'ktxn_failures_total{group="billing", op="reset offset"}', values: '0x60'}
      - {series: 'ktxn_fences_total', values: '0x60'}
      - {series: 'ktxn_lost_locks_total', values: '0x60'}
      - {series: 'ktxn_repaired_markers_total', values: '0x60'}
      - {series: 'ktxn_pool_fenced{pool="api"}', values: '0x60'}
      - {series: 'ktxn_records_total{group="billing"}', values: '0x60'}
      - {series: 'ktxn_loop_lag{group="billing", topic="orders", partition="0"}', values: '0x60'}
      - {series: 'ktxn_loop_offset{group="billing", topic="orders", partition="0"}', values: '7x60'}
      - {series: 'ktxn_transactions_total{outcome="committed"}', values: '0x60'}
      - {series: 'ktxn_transactions_total{outcome="aborted"}', values: '0x60'}
      - {series: 'ktxn_commit_duration_seconds_bucket{le="+Inf"}', values: '0x60'}
      - {series: 'ktxn_commit_duration_seconds_bucket{le="1"}', values: '0x60'}
      - {series: 'ktxn_oldest_transaction_age_seconds', values: '0x60'}
      - {series: 'ktxn_pool_waiters{pool="api"}', values: '0x60'}
    promql_expr_test:
      - {expr: &firing 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 6m, exp_samples: []}
      - {expr: *firing, eval_time: 30m, exp_samples: []}
      - {expr: *firing, eval_time: 60m, exp_samples: []}

  - name: a busy loop that works off a backlog
    interval: 1m
    input_series:
      - {series: 'ktxn_loop_ready{group="billing"}', values: '1x60'}
      - {series: 'ktxn_loop_failing{group="billing"}', values: '0x3 1 1 0x55'}
      - {series: 'ktxn_records_total{group="billing"}', values: '0+9000x60'}
      - {series: 'ktxn_loop_lag{group="billing", topic="orders", partition="0"}', values: '900000-9000x60'}
      - {series: 'ktxn_loop_offset{group="billing", topic="orders", partition="0"}', values: '0+9000x60'}
      - {series: 'ktxn_transactions_total{outcome="committed"}', values: '0+600x60'}
      - {series: 'ktxn_transactions_total{outcome="aborted"}', values: '0+6x60'}
      - {series: 'ktxn_commit_duration_seconds_bucket{le="1"}', values: '0+600x60'}
      - {series: 'ktxn_commit_duration_seconds_bucket{le="+Inf"}', values: '0+600x60'}
      - {series: 'ktxn_failures_total{group="billing", op="handle"}', values: '0+6x60'}
      - {series: 'ktxn_fences_total', values: '0x20 2x40'}
      - {series: 'ktxn_lost_locks_total', values: '0x20 500x40'}
      - {series: 'ktxn_oldest_transaction_age_seconds', values: '1x60'}
    promql_expr_test:
      - {expr: *firing, eval_time: 6m, exp_samples: []}
      - {expr: *firing, eval_time: 30m, exp_samples: []}
      - {expr: *firing, eval_time: 60m, exp_samples: []}

  - name: an outage
    interval: 1m
    input_series:
      - {series: 'ktxn_loop_ready{group="billing"}', values: '1x9 0x9 1x9'}
      - {series: 'ktxn_loop_failing{group="billing"}', values: '0x9 1x9 0x9'}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - {expr: *firing, eval_time: 15m, exp_samples: [{labels: '{alertname="KtxnLoopNotReady"}', value: 1}]}
      - {expr: *firing, eval_time: 20m, exp_samples: []}

  - name: a sink whose database is down
    interval: 1m
    input_series:
      - {series: 'ktxn_sink_workers{group="archive"}', values: '1x40'}
      - {series: 'ktxn_record_retries_total{group="archive"}', values: '0x9 0+6x20 120x9'}
      - {series: 'ktxn_records_total{group="archive"}', values: '0+100x9 1000x20 1100+100x9'}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="KtxnSinkRetrying"}', value: 1}]}
      - {expr: *firing, eval_time: 32m, exp_samples: []}

  - name: a sink that is stuck on one record
    interval: 1m
    input_series:
      - {series: 'ktxn_sink_workers{group="archive"}', values: '1x40'}
      - {series: 'ktxn_record_retries_total{group="archive"}', values: '0x9 0+6x20 120x9'}
      - {series: 'ktxn_records_total{group="archive"}', values: '0+100x40'}
      - {series: 'ktxn_oldest_record_age_seconds{group="archive", topic="orders"}', values: '0x9 0+60x20 0x9'}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="KtxnSinkRetrying"}', value: 1}]}
      - {expr: *firing, eval_time: 32m, exp_samples: []}

  - name: a sink whose retries succeed while it falls behind
    interval: 1m
    input_series:
      - {series: 'ktxn_sink_workers{group="archive"}', values: '1x40'}
      - {series: 'ktxn_record_retries_total{group="archive"}', values: '0+6x40'}
      - {series: 'ktxn_records_total{group="archive"}', values: '0+100x40'}
      - {series: 'ktxn_oldest_record_age_seconds{group="archive", topic="orders"}', values: '3600+20x40'}
    promql_expr_test:
      - {expr: *firing, eval_time: 20m, exp_samples: []}

  - name: an idle sink
    interval: 1m
    input_series:
      - {series: 'ktxn_sink_workers{group="archive"}', values: '1x40'}
      - {series: 'ktxn_record_retries_total{group="archive"}', values: '3x40'}
      - {series: 'ktxn_records_total{group="archive"}', values: '100x40'}
      - {series: 'ktxn_oldest_record_age_seconds{group="archive", topic="orders"}', values: '0x40'}
    promql_expr_test:
      - {expr: *firing, eval_time: 20m, exp_samples: []}

  - name: a failing handler
    interval: 1m
    input_series:
      - {series: 'ktxn_loop_ready{group="billing"}', values: '1x20'}
      - {series: 'ktxn_loop_failing{group="billing"}', values: '0x9 1x10'}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - {expr: *firing, eval_time: 15m, exp_samples: [{labels: '{alertname="KtxnLoopFailing"}', value: 1}]}

  - name: a rollout, and then no process
    interval: 1m
    input_series:
      - {series: 'ktxn_records_total{group="billing", instance="a"}', values: '0x9 stale'}
      - {series: 'ktxn_records_total{group="billing", instance="b"}', values: '_x12 0x17 stale'}
    promql_expr_test:
      - {expr: *firing, eval_time: 29m, exp_samples: []}
      - {expr: *firing, eval_time: 35m, exp_samples: [{labels: '{alertname="KtxnGroupStopped"}', value: 1}]}

  - name: a hanging transaction in the input
    interval: 1m
    input_series:
      - {series: 'ktxn_loop_lag{group="billing", topic="orders", partition="0"}', values: '0x9 1+1x30'}
      - {series: 'ktxn_loop_offset{group="billing", topic="orders", partition="0"}', values: '7x40'}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - {expr: *firing, eval_time: 25m, exp_samples: [{labels: '{alertname="KtxnPartitionStuck"}', value: 1}]}

  - name: a retry topic with a delay of an hour
    interval: 1m
    input_series:
      - {series: 'ktxn_loop_lag{group="billing", topic="orders", partition="0"}', values: '0+1000x40'}
      - {series: 'ktxn_loop_offset{group="billing", topic="orders", partition="0"}', values: '7x40'}
      - {series: 'ktxn_loop_postponed{group="billing", topic="orders", partition="0"}', values: '1x40'}
    promql_expr_test:
      - {expr: *firing, eval_time: 40m, exp_samples: []}

  - name: too much input
    interval: 1m
    input_series:
      - {series: 'ktxn_loop_lag{group="billing", topic="orders", partition="0"}', values: '0+1000x40'}
      - {series: 'ktxn_loop_offset{group="billing", topic="orders", partition="0"}', values: '0+1000x40'}
    promql_expr_test:
      - {expr: *firing, eval_time: 25m, exp_samples: []}
      - {expr: *firing, eval_time: 26m, exp_samples: [{labels: '{alertname="KtxnLagGrowing"}', value: 1}]}

  - name: the first dead letter
    interval: 1m
    input_series:
      - {series: 'ktxn_dead_letters_total{group="billing"}', values: '0x19 1x40'}
    promql_expr_test:
      - {expr: *firing, eval_time: 19m, exp_samples: []}
      - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="KtxnDeadLetters"}', value: 1}]}
      - {expr: *firing, eval_time: 36m, exp_samples: []}

  - name: a dead letter before the first scrape, and a failed scrape later
    interval: 1m
    input_series:
      - {series: 'ktxn_dead_letters_total{group="billing"}', values: '1x29 stale 1x30'}
    promql_expr_test:
      - {expr: *firing, eval_time: 0m, exp_samples: [{labels: '{alertname="KtxnDeadLetters"}', value: 1}]}
      - {expr: *firing, eval_time: 16m, exp_samples: []}
      - {expr: *firing, eval_time: 45m, exp_samples: []}

  - name: retention deletes unprocessed records
    interval: 1m
    input_series:
      - {series: 'ktxn_failures_total{group="billing", op="reset offset"}', values: '0x19 1x20'}
    promql_expr_test:
      - {expr: *firing, eval_time: 19m, exp_samples: []}
      - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="KtxnRecordsLost"}', value: 1}]}

  - name: a sink discards a record
    interval: 1m
    input_series:
      - {series: 'ktxn_discarded_records_total{group="billing"}', values: '0x19 1x20'}
    promql_expr_test:
      - {expr: *firing, eval_time: 19m, exp_samples: []}
      - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="KtxnRecordsLost"}', value: 1}]}

  - name: a transaction that never ends
    interval: 1m
    input_series:
      - {series: 'ktxn_oldest_transaction_age_seconds', values: '0+60x10'}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - {expr: *firing, eval_time: 5m, exp_samples: [{labels: '{alertname="KtxnTransactionOpenTooLong"}', value: 1}]}

  - name: every second transaction is aborted
    interval: 1m
    input_series:
      - {series: 'ktxn_transactions_total{outcome="committed"}', values: '0+10x30'}
      - {series: 'ktxn_transactions_total{outcome="aborted"}', values: '0+10x30'}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - {expr: *firing, eval_time: 16m, exp_samples: [{labels: '{alertname="KtxnManyAborts"}', value: 1}]}

  - name: a tenth of the commits are slow
    interval: 1m
    input_series:
      - {series: 'ktxn_commit_duration_seconds_bucket{le="2.5"}', values: '0+90x30'}
      - {series: 'ktxn_commit_duration_seconds_bucket{le="5"}', values: '0+100x30'}
      - {series: 'ktxn_commit_duration_seconds_bucket{le="+Inf"}', values: '0+100x30'}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - {expr: *firing, eval_time: 16m, exp_samples: [{labels: '{alertname="KtxnSlowCommits"}', value: 1}]}

  - name: two processes fence each other
    interval: 1m
    input_series:
      - {series: 'ktxn_fences_total', values: '0+1x30'}
    promql_expr_test:
      - {expr: *firing, eval_time: 8m, exp_samples: []}
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="KtxnFenced"}', value: 1}]}

  - name: a fenced pool stays open
    interval: 1m
    input_series:
      - {series: 'ktxn_pool_fenced{pool="api"}', values: '1x10'}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - {expr: *firing, eval_time: 5m, exp_samples: [{labels: '{alertname="KtxnFenced"}', value: 1}]}

  - name: a pool is too small
    interval: 1m
    input_series:
      - {series: 'ktxn_pool_waiters{pool="api"}', values: '3 0 3x10'}
    promql_expr_test:
      - {expr: *firing, eval_time: 6m, exp_samples: []}
      - {expr: *firing, eval_time: 7m, exp_samples: [{labels: '{alertname="KtxnPoolExhausted"}', value: 1}]}

  - name: a publisher that is idle, and then has rejected calls and a few failures
    interval: 1m
    input_series:
      - {series: 'ktxn_publisher_calls_total{publisher="api", result="committed"}', values: '0x19 0+70x20'}
      - {series: 'ktxn_publisher_calls_total{publisher="api", result="rejected"}', values: '0x19 0+28x20'}
      - {series: 'ktxn_publisher_calls_total{publisher="api", result="not_committed"}', values: '0x19 0+2x20'}
    promql_expr_test:
      - {expr: *firing, eval_time: 19m, exp_samples: []}
      - {expr: *firing, eval_time: 40m, exp_samples: []}

  - name: a publisher's calls keep failing
    interval: 1m
    input_series:
      - {series: 'ktxn_publisher_calls_total{publisher="api", result="committed"}', values: '0+100x10 1000x19'}
      - {series: 'ktxn_publisher_calls_total{publisher="api", result="not_committed"}', values: '0x10 50+50x19'}
      - {series: 'ktxn_publisher_calls_total{publisher="api", result="unknown"}', values: '0x10 50+50x19'}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - {expr: *firing, eval_time: 16m, exp_samples: [{labels: '{alertname="KtxnPublishFailing"}', value: 1}]}

  - name: a short stall, and a lasting one
    interval: 1m
    input_series:
      - {series: 'ktxn_publisher_stalled{publisher="api", topic="orders", partition="2"}', values: '1x2 stale _x6 1x10'}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - {expr: *firing, eval_time: 15m, exp_samples: [{labels: '{alertname="KtxnPublisherStalled"}', value: 1}]}

  - name: locks keep expiring
    interval: 1m
    input_series:
      - {series: 'ktxn_lost_locks_total', values: '0+5x30'}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - {expr: *firing, eval_time: 16m, exp_samples: [{labels: '{alertname="KtxnLocksLost"}', value: 1}]}

  - name: a repaired marker
    interval: 1m
    input_series:
      - {series: 'ktxn_repaired_markers_total', values: '0x19 1x20'}
    promql_expr_test:
      - {expr: *firing, eval_time: 19m, exp_samples: []}
      - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="KtxnMarkerRepaired"}', value: 1}]}

  - name: a relay with a standby, a short outage and a takeover
    interval: 1m
    input_series:
      - {series: 'ktxn_relay_active{relay="shop", instance="a"}', values: '1x19 stale'}
      - {series: 'ktxn_relay_active{relay="shop", instance="b"}', values: '0x20 1x19'}
      - {series: 'ktxn_relay_failing{relay="shop", instance="a"}', values: '0x9 1x3 0x5 stale'}
      - {series: 'ktxn_relay_failing{relay="shop", instance="b"}', values: '0x40'}
      - {series: 'ktxn_relay_oldest_row_age_seconds{relay="shop", instance="a"}', values: '0x9 30+60x3 0x5 stale'}
      - {series: 'ktxn_relay_oldest_row_age_seconds{relay="shop", instance="b"}', values: '_x21 0x19'}
      - {series: 'ktxn_relay_failed_rows{relay="shop", instance="a"}', values: '0x19 stale'}
      - {series: 'ktxn_relay_failed_rows{relay="shop", instance="b"}', values: '_x21 0x19'}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - {expr: *firing, eval_time: 16m, exp_samples: []}
      - {expr: *firing, eval_time: 18m, exp_samples: []}
      - {expr: *firing, eval_time: 20m, exp_samples: []}
      - {expr: *firing, eval_time: 26m, exp_samples: []}
      - {expr: *firing, eval_time: 40m, exp_samples: []}

  - name: Kafka is down, and some scrapes fall between two relays
    interval: 1m
    input_series:
      - {series: 'ktxn_relay_active{relay="shop", instance="a"}', values: '1x9 1 0 0 1 0 0 1 0 0 1 0 0 1x9'}
      - {series: 'ktxn_relay_active{relay="shop", instance="b"}', values: '0x9 0 1 0 0 1 0 0 1 0 0 1 0 0x9'}
      - {series: 'ktxn_relay_failing{relay="shop", instance="a"}', values: '0x9 1 0 0 1 0 0 1 0 0 1 0 0 0x9'}
      - {series: 'ktxn_relay_failing{relay="shop", instance="b"}', values: '0x9 0 1 0 0 1 0 0 1 0 0 1 0 0x9'}
      - {series: 'ktxn_relay_oldest_row_age_seconds{relay="shop", instance="a"}', values: '0x9 30 stale _ 210 stale _ 390 stale _ 570 stale _ 0x9'}
      - {series: 'ktxn_relay_oldest_row_age_seconds{relay="shop", instance="b"}', values: '_x11 90 stale _ 270 stale _ 450 stale _ 630 stale'}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - {expr: *firing, eval_time: 16m, exp_samples: [{labels: '{alertname="KtxnOutboxBacklogOld"}', value: 1}]}
      - {expr: *firing, eval_time: 17m, exp_samples: [{labels: '{alertname="KtxnOutboxBacklogOld"}', value: 1}]}
      - {expr: *firing, eval_time: 18m, exp_samples: [{labels: '{alertname="KtxnOutboxBacklogOld"}', value: 1}, {labels: '{alertname="KtxnRelayFailing"}', value: 1}]}
      - {expr: *firing, eval_time: 21m, exp_samples: [{labels: '{alertname="KtxnOutboxBacklogOld"}', value: 1}, {labels: '{alertname="KtxnRelayFailing"}', value: 1}]}
      - {expr: *firing, eval_time: 24m, exp_samples: []}

  - name: no relay can take the lease
    interval: 1m
    input_series:
      - {series: 'ktxn_relay_active{relay="shop", instance="a"}', values: '1x9 0x10'}
      - {series: 'ktxn_relay_active{relay="shop", instance="b"}', values: '0x20'}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - {expr: *firing, eval_time: 15m, exp_samples: [{labels: '{alertname="KtxnNoActiveRelay"}', value: 1}]}

  - name: the last relay has stopped
    interval: 1m
    input_series:
      - {series: 'ktxn_relay_active{relay="shop", instance="a"}', values: '1x9 stale'}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - {expr: *firing, eval_time: 15m, exp_samples: [{labels: '{alertname="KtxnNoActiveRelay"}', value: 1}]}
      - {expr: *firing, eval_time: 60m, exp_samples: [{labels: '{alertname="KtxnNoActiveRelay"}', value: 1}]}

  - name: a failed row outlasts a takeover, and is put back
    interval: 1m
    input_series:
      - {series: 'ktxn_relay_failed_rows{relay="shop", instance="a"}', values: '0x9 1x4 stale'}
      - {series: 'ktxn_relay_failed_rows{relay="shop", instance="b"}', values: '_x16 1x4 0x9'}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="KtxnOutboxFailedRows"}', value: 1}]}
      - {expr: *firing, eval_time: 15m, exp_samples: [{labels: '{alertname="KtxnOutboxFailedRows"}', value: 1}]}
      - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="KtxnOutboxFailedRows"}', value: 1}]}
      - {expr: *firing, eval_time: 24m, exp_samples: []}

  - name: a long restore, while another partition waits for its turn
    interval: 1m
    input_series:
      - {series: 'ktxn_table_restoring{group="billing", topic="orders", partition="0"}', values: '1x29 0x40'}
      - {series: 'ktxn_table_restore_remaining{group="billing", topic="orders", partition="0"}', values: '3000000-100000x29 0x40'}
      - {series: 'ktxn_loop_lag{group="billing", topic="orders", partition="0"}', values: '500x29 0x40'}
      - {series: 'ktxn_loop_offset{group="billing", topic="orders", partition="0"}', values: '7x29 507x40'}
      - {series: 'ktxn_table_restoring{group="billing", topic="orders", partition="1"}', values: '1x59 0x10'}
      - {series: 'ktxn_table_restore_remaining{group="billing", topic="orders", partition="1"}', values: '3000000x29 3000000-100000x29 0x10'}
    promql_expr_test:
      - {expr: *firing, eval_time: 6m, exp_samples: []}
      - {expr: *firing, eval_time: 25m, exp_samples: []}
      - {expr: *firing, eval_time: 35m, exp_samples: []}
      - {expr: *firing, eval_time: 59m, exp_samples: []}
      - {expr: *firing, eval_time: 70m, exp_samples: []}

  - name: a restore that reads its changelog a second time
    interval: 1m
    input_series:
      - {series: 'ktxn_table_restoring{group="billing", topic="orders", partition="0"}', values: '1x19 0x10'}
      - {series: 'ktxn_table_restore_remaining{group="billing", topic="orders", partition="0"}', values: '1000-100x9 1000-100x9 0x10'}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}
      - {expr: *firing, eval_time: 19m, exp_samples: []}
      - {expr: *firing, eval_time: 30m, exp_samples: []}

  - name: a restore that waits for an open transaction, while another process restores
    interval: 1m
    input_series:
      - {series: 'ktxn_table_restoring{group="billing", topic="orders", partition="0", instance="a"}', values: '1x29 0x10'}
      - {series: 'ktxn_table_restore_remaining{group="billing", topic="orders", partition="0", instance="a"}', values: '1000-100x5 501+1x23 0x10'}
      - {series: 'ktxn_table_restoring{group="billing", topic="orders", partition="1", instance="b"}', values: '1x40'}
      - {series: 'ktxn_table_restore_remaining{group="billing", topic="orders", partition="1", instance="b"}', values: '5000-100x40'}
    promql_expr_test:
      - {expr: *firing, eval_time: 13m, exp_samples: []}
      - {expr: *firing, eval_time: 15m, exp_samples: [{labels: '{alertname="KtxnRestoreStalled"}', value: 1}]}
      - {expr: *firing, eval_time: 29m, exp_samples: [{labels: '{alertname="KtxnRestoreStalled"}', value: 1}]}
      - {expr: *firing, eval_time: 30m, exp_samples: []}

  - name: a restore that cannot find the end of its changelog
    interval: 1m
    input_series:
      - {series: 'ktxn_table_restoring{group="billing", topic="orders", partition="0"}', values: '1x10'}
      - {series: 'ktxn_table_restore_remaining{group="billing", topic="orders", partition="0"}', values: '0x10'}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - {expr: *firing, eval_time: 5m, exp_samples: [{labels: '{alertname="KtxnRestoreStalled"}', value: 1}]}

  - name: a stuck partition whose table is restored
    interval: 1m
    input_series:
      - {series: 'ktxn_table_restoring{group="billing", topic="orders", partition="0"}', values: '0x20'}
      - {series: 'ktxn_table_restore_remaining{group="billing", topic="orders", partition="0"}', values: '0x20'}
      - {series: 'ktxn_loop_lag{group="billing", topic="orders", partition="0"}', values: '5x20'}
      - {series: 'ktxn_loop_offset{group="billing", topic="orders", partition="0"}', values: '7x20'}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: [{labels: '{alertname="KtxnPartitionStuck"}', value: 1}]}

  - name: a view that loads for 20 minutes, and later waits a minute for a transaction
    interval: 1m
    input_series:
      - {series: 'ktxn_view_loaded{topic="customers"}', values: '0x19 1x20'}
      - {series: 'ktxn_view_failing{topic="customers"}', values: '0x29 1 0x9'}
      - {series: 'ktxn_view_staleness_seconds{topic="customers"}', values: '0+60x20 9x8 70 9x9'}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}
      - {expr: *firing, eval_time: 20m, exp_samples: []}
      - {expr: *firing, eval_time: 30m, exp_samples: []}
      - {expr: *firing, eval_time: 40m, exp_samples: []}

  - name: a view during an outage
    interval: 1m
    input_series:
      - {series: 'ktxn_view_loaded{topic="customers"}', values: '1x30'}
      - {series: 'ktxn_view_failing{topic="customers"}', values: '0x9 1x14 0x5'}
      - {series: 'ktxn_view_staleness_seconds{topic="customers"}', values: '9x9 69+60x14 9x5'}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - {expr: *firing, eval_time: 16m, exp_samples: [{labels: '{alertname="KtxnViewStale"}', value: 1}]}
      - {expr: *firing, eval_time: 25m, exp_samples: []}

  - name: a view that serves old values while it loads again
    interval: 1m
    input_series:
      - {series: 'ktxn_view_loaded{topic="customers"}', values: '1x10'}
      - {series: 'ktxn_view_failing{topic="customers"}', values: '0x10'}
      - {series: 'ktxn_view_staleness_seconds{topic="customers"}', values: '9+60x10'}
    promql_expr_test:
      - {expr: *firing, eval_time: 6m, exp_samples: []}
      - {expr: *firing, eval_time: 7m, exp_samples: [{labels: '{alertname="KtxnViewStale"}', value: 1}]}

  - name: a view that never loads
    interval: 1m
    input_series:
      - {series: 'ktxn_view_loaded{topic="customers"}', values: '0x10'}
      - {series: 'ktxn_view_failing{topic="customers"}', values: '1x10'}
      - {series: 'ktxn_view_staleness_seconds{topic="customers"}', values: '0+60x10'}
    promql_expr_test:
      - {expr: *firing, eval_time: 7m, exp_samples: []}
      - {expr: *firing, eval_time: 8m, exp_samples: [{labels: '{alertname="KtxnViewStale"}', value: 1}]}

  - name: a view whose first load keeps starting over
    interval: 1m
    input_series:
      - {series: 'ktxn_view_loaded{topic="customers"}', values: '0x70'}
      - {series: 'ktxn_view_failing{topic="customers"}', values: '0x70'}
      - {series: 'ktxn_view_staleness_seconds{topic="customers"}', values: '0+60x70'}
    promql_expr_test:
      - {expr: *firing, eval_time: 64m, exp_samples: []}
      - {expr: *firing, eval_time: 65m, exp_samples: [{labels: '{alertname="KtxnViewStale"}', value: 1}]}

  - name: the notification
    interval: 1m
    input_series:
      - {series: 'ktxn_loop_ready{group="billing", instance="a:8080"}', values: '0x10'}
    alert_rule_test:
      - alertname: KtxnLoopNotReady
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, group: billing, instance: "a:8080"}
            exp_annotations:
              summary: The loop of group billing on a:8080 cannot reach Kafka or join its group.
              runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnloopnotready

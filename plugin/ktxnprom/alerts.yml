# Alert rules for ktxn's metrics. Add this file to Prometheus's rule_files, and adjust the
# thresholds. After a change, run: promtool test rules alerts_test.yml
#
# increase() misses what happens before a process is first scraped, so the rules for single
# events also match a new series that starts above 0.
groups:
  - name: ktxn
    rules:
      - alert: KtxnLoopNotReady
        expr: ktxn_loop_ready == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The loop of group {{ $labels.group }} on {{ $labels.instance }} cannot reach Kafka or join its group."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnloopnotready

      - alert: KtxnLoopFailing
        expr: ktxn_loop_failing == 1 and ktxn_loop_ready == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Some work of group {{ $labels.group }} on {{ $labels.instance }} is not progressing."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnloopfailing

      # A sink that finishes other records can still be stuck on one, which then ages a second per second.
      - alert: KtxnSinkRetrying
        expr: |
          increase(ktxn_record_retries_total[5m]) > 0 and ktxn_sink_workers > 0
          and (
            increase(ktxn_records_total[5m]) == 0
            or max without (topic) (deriv(ktxn_oldest_record_age_seconds[5m])) > 0.95
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The sink of group {{ $labels.group }} on {{ $labels.instance }} keeps retrying records."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnsinkretrying

      - alert: KtxnGroupStopped
        expr: |
          count by (job, group) (count_over_time(ktxn_records_total[1h]))
          unless count by (job, group) (ktxn_records_total)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No process runs group {{ $labels.group }} any longer."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxngroupstopped

      - alert: KtxnPartitionStuck
        expr: |
          ktxn_loop_lag > 0 and changes(ktxn_loop_offset[5m]) == 0
          unless ktxn_loop_postponed unless ktxn_table_restoring == 1
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} does not advance in partition {{ $labels.partition }} of {{ $labels.topic }}."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnpartitionstuck

      - alert: KtxnLagGrowing
        expr: |
          sum by (job, group) (ktxn_loop_lag unless last_over_time(ktxn_loop_postponed[5m])) > 10000
          and sum by (job, group) (ktxn_loop_lag) > sum by (job, group) (ktxn_loop_lag offset 10m)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} is {{ $value | humanize }} offsets behind, and falling back."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnlaggrowing

      # resets() counts how often the remaining offsets have decreased. A member reads only some of its
      # partitions at a time, so a partition may wait for as long as another one in its process advances.
      - alert: KtxnRestoreStalled
        expr: |
          ktxn_table_restoring == 1
          unless ignoring (partition) sum without (partition) (resets(ktxn_table_restore_remaining[5m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} makes no progress in restoring its table for partition {{ $labels.partition }} of {{ $labels.topic }}."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnrestorestalled

      # A first load that advances may take an hour. Without that limit, one that keeps starting over would never alert.
      - alert: KtxnViewStale
        expr: |
          ktxn_view_staleness_seconds > 120
          unless (ktxn_view_loaded == 0 and ktxn_view_failing == 0 and ktxn_view_staleness_seconds < 3600)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The view of {{ $labels.topic }} on {{ $labels.instance }} has not caught up for {{ $value | humanizeDuration }}."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnviewstale

      - alert: KtxnDeadLetters
        expr: |
          increase(ktxn_dead_letters_total[15m]) > 0
          or (ktxn_dead_letters_total > 0 unless count_over_time(ktxn_dead_letters_total[1h] offset 15m))
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} has written dead letters."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxndeadletters

      - alert: KtxnRecordsLost
        expr: |
          increase(ktxn_failures_total{op=~"reset offset|reset topic|last delivery"}[15m]) > 0
          or (ktxn_failures_total{op=~"reset offset|reset topic|last delivery"} > 0 unless count_over_time(ktxn_failures_total{op=~"reset offset|reset topic|last delivery"}[1h] offset 15m))
          or increase(ktxn_discarded_records_total[15m]) > 0
          or (ktxn_discarded_records_total > 0 unless count_over_time(ktxn_discarded_records_total[1h] offset 15m))
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} may have missed records."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnrecordslost

      - alert: KtxnTransactionOpenTooLong
        expr: ktxn_oldest_transaction_age_seconds > 120
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A transaction on {{ $labels.instance }} has been open for {{ $value | humanizeDuration }}."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxntransactionopentoolong

      - alert: KtxnManyAborts
        expr: |
          sum without (outcome) (rate(ktxn_transactions_total{outcome="aborted"}[10m]))
          / sum without (outcome) (rate(ktxn_transactions_total[10m])) > 0.2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the transactions on {{ $labels.instance }} are aborted."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnmanyaborts

      - alert: KtxnSlowCommits
        expr: histogram_quantile(0.99, rate(ktxn_commit_duration_seconds_bucket[10m])) > 2.5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The slowest commits on {{ $labels.instance }} take {{ $value | humanizeDuration }}."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnslowcommits

      - alert: KtxnFenced
        expr: increase(ktxn_fences_total[15m]) > 3 or ktxn_pool_fenced == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Another process takes the transactional IDs of {{ $labels.instance }}."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnfenced

      - alert: KtxnPoolExhausted
        expr: ktxn_pool_waiters > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Callers on {{ $labels.instance }} wait for a session of pool {{ $labels.pool }}."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnpoolexhausted

      # A rejected call is its caller's fault, so it does not count as a failure.
      - alert: KtxnPublishFailing
        expr: |
          sum without (result) (rate(ktxn_publisher_calls_total{result=~"not_committed|unknown"}[5m]))
          / sum without (result) (rate(ktxn_publisher_calls_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls of publisher {{ $labels.publisher }} fail."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnpublishfailing

      - alert: KtxnPublisherStalled
        expr: count without (partition) (ktxn_publisher_stalled)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Publisher {{ $labels.publisher }} cannot write to {{ $value }} of the partitions of {{ $labels.topic }}."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnpublisherstalled

      - alert: KtxnLocksLost
        expr: increase(ktxn_lost_locks_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps losing the locks of share group records."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnlockslost

      - alert: KtxnMarkerRepaired
        expr: |
          increase(ktxn_repaired_markers_total[15m]) > 0
          or (ktxn_repaired_markers_total > 0 unless count_over_time(ktxn_repaired_markers_total[1h] offset 15m))
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has repaired a transaction marker that Kafka lost, or may have."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnmarkerrepaired

      # During an outage, the lease moves between a relay's processes, and for a few seconds none reports
      # an error or a backlog. These rules look at all processes and, to bridge such gaps, at 3 minutes.
      - alert: KtxnRelayFailing
        expr: max by (job, relay) (max_over_time(ktxn_relay_failing[3m])) == 1
        for: 8m
        labels: {severity: critical}
        annotations:
          summary: "Relay {{ $labels.relay }} keeps failing."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnrelayfailing

      - alert: KtxnNoActiveRelay
        expr: |
          count by (job, relay) (count_over_time(ktxn_relay_active[1h]))
          unless max by (job, relay) (ktxn_relay_active) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No process of relay {{ $labels.relay }} is active."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnnoactiverelay

      - alert: KtxnOutboxBacklogOld
        expr: max by (job, relay) (max_over_time(ktxn_relay_oldest_row_age_seconds[3m])) > 300
        labels: {severity: warning}
        annotations:
          summary: "A row has been waiting for relay {{ $labels.relay }} for {{ $value | humanizeDuration }}."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnoutboxbacklogold

      - alert: KtxnOutboxFailedRows
        expr: max by (job, relay) (max_over_time(ktxn_relay_failed_rows[3m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Relay {{ $labels.relay }} has set rows aside, and later ones with their keys wait."
          runbook_url: https://github.com/ktxn/ktxn/blob/main/docs/runbooks.md#ktxnoutboxfailedrows

# own.yml is the rule under KtxnPublishFailing in docs/runbooks.md. Each check lists all alerts that are firing at that time.
rule_files: [alerts.yml, own.yml]
evaluation_interval: 1m

tests:
  - name: a publisher that is idle, and then has some rejected calls
    interval: 1m
    input_series:
      - {series: 'ktxn_publisher_calls_total{publisher="api", result="committed"}', values: '0x19 0+70x20'}
      - {series: 'ktxn_publisher_calls_total{publisher="api", result="rejected"}', values: '0x19 0+30x20'}
    promql_expr_test:
      - {expr: &firing 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 19m, exp_samples: []}
      - {expr: *firing, eval_time: 40m, exp_samples: []}

  - name: a topic rejects every call after the tenth minute
    interval: 1m
    input_series:
      - {series: 'ktxn_publisher_calls_total{publisher="api", result="committed"}', values: '0+100x10 1000x29'}
      - {series: 'ktxn_publisher_calls_total{publisher="api", result="rejected"}', values: '0x10 100+100x29'}
      - {series: 'ktxn_transactions_total{outcome="committed"}', values: '0+100x10 1000x29'}
      - {series: 'ktxn_transactions_total{outcome="aborted"}', values: '0x10 100+100x29'}
    promql_expr_test:
      - {expr: *firing, eval_time: 17m, exp_samples: []}
      - {expr: *firing, eval_time: 18m, exp_samples: [{labels: '{alertname="PublishRejected"}', value: 1}]}
      - {expr: *firing, eval_time: 25m, exp_samples: [{labels: '{alertname="PublishRejected"}', value: 1}]}
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="PublishRejected"}', value: 1}, {labels: '{alertname="KtxnManyAborts"}', value: 1}]

# For `promtool test rules`, like job_alert.yaml, but with the intervals of prometheus.yml. The due dates are the defaults of
# `palisade lock --schedule`. Time begins at 0, with a success.
rule_files: [../../lock-service/deploy/prometheus/alerts.yaml]
evaluation_interval: 15s
tests:
  - name: a lost run of a job for every five minutes is seen before the next run
    interval: 15s
    input_series:
      # The run of minute 5 is lost, and that of minute 10 succeeds at once.
      - {series: 'palisade_job_due_timestamp_seconds{lock="lost"}', values: 450x39 1050x20}
      # Each run takes three minutes.
      - {series: 'palisade_job_due_timestamp_seconds{lock="slow"}', values: 450x31 750x19 1050x8}
    promql_expr_test:
      - eval_time: 9m
        expr: &overdue count by (lock) (ALERTS{alertname="PalisadeJobOverdue", alertstate="firing"})
        exp_samples: [&lost {labels: '{lock="lost"}', value: 1}]
      - {eval_time: 10m, expr: *overdue}
      - {eval_time: 15m, expr: 'count_over_time(ALERTS{lock="slow", alertstate="firing"}[15m])'}

  - name: an hourly job fails every other time
    interval: 1m
    input_series:
      - {series: 'palisade_job_due_timestamp_seconds{lock="lost"}', values: 6900x119 14100x119}
    promql_expr_test:
      - {eval_time: 1h57m, expr: *overdue, exp_samples: [*lost]}
      - {eval_time: 2h57m, expr: *overdue}
      - {eval_time: 3h57m, expr: *overdue, exp_samples: [*lost]}

# For `promtool test rules`. The test `alert_fires_for_jobs_that_are_overdue` in alerts.rs runs it. Time begins at 0.
rule_files: [../../lock-service/deploy/prometheus/alerts.yaml]
evaluation_interval: 1h
tests:
  - interval: 1h
    input_series:
      - series: palisade_last_success_timestamp_seconds{job="palisade-jobs", instance="a", lock="daily"}
        values: 1x23 86400x30
      # This node is cut off, and does not learn of the second success.
      - series: palisade_last_success_timestamp_seconds{job="palisade-jobs", instance="b", lock="daily"}
        values: 1x54
      - series: palisade_last_success_timestamp_seconds{job="palisade-jobs", instance="a", lock="stopped"}
        values: 1x54
      - series: palisade_last_success_timestamp_seconds{job="palisade-jobs", instance="a", lock="vanished"}
        values: 1x3 stale
      # It starts for the first time after 10 hours, and never succeeds.
      - series: palisade_last_success_timestamp_seconds{job="palisade-jobs", instance="a", lock="new"}
        values: _x10 0x44
      - series: palisade_last_success_timestamp_seconds{job="other", instance="a", lock="weekly"}
        values: 1x54
    promql_expr_test:
      - expr: &overdue group by (lock) (ALERTS{alertname="PalisadeJobOverdue", alertstate="firing"})
        eval_time: 26h
        exp_samples: []
      - expr: *overdue
        eval_time: 27h
        exp_samples:
          - {labels: '{lock="stopped"}', value: 1}
          - {labels: '{lock="vanished"}', value: 1}
      - expr: *overdue
        eval_time: 37h
        exp_samples:
          - {labels: '{lock="stopped"}', value: 1}
          - {labels: '{lock="vanished"}', value: 1}
          - {labels: '{lock="new"}', value: 1}

# For `promtool test rules`. The test `alert_fires_for_jobs_that_are_overdue` in alerts.rs runs it. Time begins at 0, and a day has
# 86400 seconds. The rules are evaluated once an hour, so an alert fires one evaluation after its cause is seen.
rule_files: [../../lock-service/deploy/prometheus/alerts.yaml]
evaluation_interval: 1h
tests:
  - name: each job follows its own schedule
    interval: 1h
    input_series:
      # It succeeds on Friday at hour 1, and on Monday at hour 73.
      - series: palisade_job_due_timestamp_seconds{lock="weekdays"}
        values: 7200 266400x71 352800x24
      - series: palisade_job_due_timestamp_seconds{lock="monthly"}
        values: 2682000x97
      - series: palisade_job_due_timestamp_seconds{lock="dead"}
        values: 90000x97
      - series: palisade_job_due_timestamp_seconds{lock="retired"}
        values: 90000x29 stale
      # The chart's scrape of a prefix has the same job again.
      - series: palisade_job_due_timestamp_seconds{lock="dead", job="palisade-jobs"}
        values: 90000x97
    promql_expr_test:
      - {eval_time: 25h, expr: &overdue 'count by (lock) (ALERTS{alertname="PalisadeJobOverdue", alertstate="firing"})'}
      - {eval_time: 29h, expr: *overdue, exp_samples: [&dead {labels: '{lock="dead"}', value: 1}, {labels: '{lock="retired"}', value: 1}]}
      - {eval_time: 30h, expr: *overdue, exp_samples: [*dead]}
      - {eval_time: 72h, expr: *overdue, exp_samples: [*dead]}
      - {eval_time: 97h, expr: *overdue, exp_samples: [*dead]}

  - name: stale nodes neither raise nor hide the alert
    interval: 1h
    input_series:
      - {series: 'raft_has_quorum{instance="fresh"}', values: 1x3}
      - {series: 'raft_has_quorum{instance="cut off"}', values: 0x3}
      - {series: 'raft_apply_stall_seconds{instance="stuck"}', values: 60x3}
      - {series: 'palisade_job_due_timestamp_seconds{lock="succeeded", instance="fresh"}', values: 90000x3}
      - {series: 'palisade_job_due_timestamp_seconds{lock="succeeded", instance="a moment behind"}', values: 1x3}
      - {series: 'palisade_job_due_timestamp_seconds{lock="retired", instance="cut off"}', values: 1x3}
      - {series: 'palisade_job_due_timestamp_seconds{lock="retired", instance="stuck"}', values: 1x3}
      # The job got a shorter schedule, and died.
      - {series: 'palisade_job_due_timestamp_seconds{lock="dead", instance="fresh"}', values: 1x3}
      - {series: 'palisade_job_due_timestamp_seconds{lock="dead", instance="cut off"}', values: 90000x3}
    promql_expr_test:
      - {eval_time: 3h, expr: *overdue, exp_samples: [*dead]}

  - name: one node must give the due dates
    interval: 1h
    input_series:
      - {series: 'up{cluster="fails", job="palisade"}', values: 1x5}
      - {series: 'up{cluster="fails", job="palisade-schedules", instance="a"}', values: 0x5}
      - {series: 'up{cluster="fails", job="palisade-schedules", instance="b"}', values: 1x2 0x2}
      - {series: 'up{cluster="missing", job="palisade"}', values: 1x5}
    promql_expr_test:
      - eval_time: 2h
        expr: &unwatched count by (cluster) (ALERTS{alertname="PalisadeJobsNotWatched", alertstate="firing"})
        exp_samples: [&missing {labels: '{cluster="missing"}', value: 1}]
      - {eval_time: 5h, expr: *unwatched, exp_samples: [*missing, {labels: '{cluster="fails"}', value: 1}]}

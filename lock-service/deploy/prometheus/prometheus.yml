# For Prometheus: watches three nodes, with the alerts beside this file. Their addresses, the CA and the token are yours.
# Holders lose their locks within seconds, so once a minute, which is Prometheus's default, would be too late.
global: {scrape_interval: 15s, evaluation_interval: 15s}
rule_files: [alerts.yaml]
alerting:
  alertmanagers:
    - static_configs: [{targets: ["localhost:9093"]}]
scrape_configs:
  - job_name: palisade          # the rules expect this name
    # If your nodes run with --insecure, leave out the next three lines.
    scheme: https
    tls_config: {ca_file: http-ca.crt}                     # from the folder `operator` of `palisaded setup`
    authorization: {credentials_file: prometheus.token}    # with the role `read`, and readable by the user of Prometheus
    static_configs:
      - targets: ["10.0.0.1:7101", "10.0.0.2:7101", "10.0.0.3:7101"]

  # The due dates of all jobs that have a schedule, for the alerts PalisadeJobOverdue and PalisadeBackupMissing.
  - job_name: palisade-schedules    # the rules expect this name
    metrics_path: /metrics/jobs
    params: {scheduled: ["true"]}
    # The rest must be as above, also the labels of the targets.
    scheme: https
    tls_config: {ca_file: http-ca.crt}
    authorization: {credentials_file: prometheus.token}
    static_configs:
      - targets: ["10.0.0.1:7101", "10.0.0.2:7101", "10.0.0.3:7101"]

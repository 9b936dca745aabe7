# Alerts for Palisade, for `rule_files` in prometheus.yml. Each means that somebody must act now (critical) or this
# week (warning). The package installs the pages that they cite in /usr/share/doc/palisade.
#
# They expect the nodes in a job named `palisade`. If one Prometheus watches several clusters, they must differ in one
# of the labels `cluster`, `namespace` and `service`. The Helm chart sets them. Elsewhere, add a label `cluster`.
# The verdict in the metrics is what `palisade status` shows. A node that cannot ask the leader reports its own view.
# No rule looks back for more than 12 hours, so a short retention is enough.
groups:
  - name: palisade
    rules:
      # In Kubernetes, the targets vanish with their pods. So a cluster that was removed counts as down for an hour.
      - alert: PalisadeDown
        expr: >
          group by (cluster, namespace, service) (max_over_time(up{job="palisade"}[1h]))
          unless on (cluster, namespace, service) up{job="palisade"} == 1
          or absent_over_time(up{job="palisade"}[1h])
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: No node is reachable. Holders are about to lose their locks.
          description: Start the nodes; a majority is enough. If they are running, check whether Prometheus can authenticate.

      # `for` leaves time to add a node, or to remove its target.
      - alert: PalisadeTargetDown
        expr: up{job="palisade"} == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}. Clients may not reach it either, and its other alerts cannot fire.
          description: Start the node, or check its firewall and HTTPS certificate. If it has left the cluster, remove the target.

      - alert: PalisadeNoQuorum
        expr: >
          max by (cluster, namespace, service) (up{job="palisade"}) == 1
          unless on (cluster, namespace, service) (raft_has_quorum == 1 unless ignoring (topic) palisade_verdict_findings{topic=~"quorum|election"})
          or group by (cluster, namespace, service) (palisade_verdict_findings{topic="quorum"} and ignoring (topic) palisade_verdict_from_leader == 1)
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: The cluster has lost quorum. Nobody can acquire, renew or release a lock.
          description: Start the other nodes, or fix the network. If they are permanently lost, see "The last node" in docs/operating/backup.md.

      - alert: PalisadeNoGrants
        expr: >
          max by (cluster, namespace, service) (
            palisade_verdict_can_grant and palisade_verdict_from_leader == 1
            unless ignoring (topic) palisade_verdict_findings{topic=~"quorum|election"}
          ) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: The cluster has a quorum, but commits nothing or rejects all new locks. `palisade status` names the cause.

      - alert: PalisadeRenewalsRefused
        expr: sum by (cluster, namespace, service) (rate(raft_admission_refusals_total{priority="critical"}[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: The cluster is so overloaded that it rejects lease renewals. Find the clients causing the load.

      - alert: PalisadeRestoreHold
        expr: max by (cluster, namespace, service) (palisade_restore_hold_seconds) > 0
        labels: {severity: critical}
        annotations:
          summary: The cluster was restored from a backup, and grants no locks yet.
          description: "`palisade status` shows for how long. If all old holders have stopped, run `palisade end-restore-hold`."

      - alert: PalisadeMemoryFull
        expr: max without (quota) (palisade_table_memory_bytes / palisade_table_memory_limit_bytes or palisade_quota_used_ratio{quota="memory"}) > 0.95
        labels: {severity: critical}
        annotations:
          summary: The lock table, or an access token, has reached its memory limit on {{ $labels.instance }}. New locks are rejected.
          description: The log names the access token, and `palisade quota` counts its locks. Stop its leak, or give the nodes more memory.

      - alert: PalisadeNodeDiverged
        expr: max by (cluster, namespace, service) (raft_diverged_members or palisade_verdict_member{state="diverged"}) > 0
        labels: {severity: critical}
        annotations:
          summary: A node has stopped, because its data has diverged from the cluster's. A lock may have had two holders.
          description: "`palisade status` names the node. Keep its data directory, and see its log."

      # A clone that exits at each start is visible only for a part of the time.
      - alert: PalisadeNodeCloned
        expr: group by (cluster, namespace, service, peer, source) (max_over_time(palisade_rejected_clone[3m]))
        labels: {severity: critical}
        annotations:
          summary: A clone of {{ $labels.peer }} connects from {{ $labels.source }}, and is rejected.
          description: Stop the clone. See "A cloned machine" in docs/operating/disk-snapshots.md.

      - alert: PalisadeDiskRolledBack
        expr: sum by (cluster, namespace, service) (increase(raft_rolled_back_followers_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: A node lost log entries that it had persisted. The leader has replicated them again.
          description: The leader's log names the node. Never restore a node's disk from a snapshot.

      # The tokens stay ahead until the clock has caught up, so only a jump within the last 12 hours counts.
      - alert: PalisadeFencingTokensAhead
        expr: >
          max by (cluster, namespace, service) (
            palisade_fencing_tokens_ahead_seconds > 600
            unless palisade_fencing_tokens_ahead_seconds - palisade_fencing_tokens_ahead_seconds offset 12h < 600
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The fencing tokens are more than 10 minutes ahead of a node's clock.
          description: Check the date and time on all nodes, and then make a new backup.

      # `for` leaves time to reboot. The second part is for a flapping node: down for half of the last hour, and again just now.
      - alert: PalisadeNodeLost
        expr: >
          group by (cluster, namespace, service, peer) (
            palisade_verdict_member{state="unreachable"} and ignoring (peer, state) palisade_verdict_from_leader == 1
            or count_over_time((palisade_verdict_member{state="unreachable"} and ignoring (peer, state) palisade_verdict_from_leader == 1)[1h:1m]) > 30
            and last_over_time(palisade_verdict_member{state="unreachable"}[5m])
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.peer }} is unreachable from the leader.
          description: Start or replace the node before another one fails. If it is running, check its firewall and its certificates.

      - alert: PalisadeNodeSick
        expr: >
          group by (cluster, namespace, service, peer, state) (
            palisade_verdict_member{state!~"working|unreachable|diverged"} and ignoring (peer, state) palisade_verdict_from_leader == 1
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} is unhealthy: {{ $labels.state }}."
          description: Stop no other node. `palisade status` says what to do.

      # PalisadeNodeLost times each unreachable node separately, so that the reboots of a rolling reboot do not add up.
      - alert: PalisadeNoSpareNode
        expr: >
          min by (cluster, namespace, service) (
            palisade_verdict_may_fail and raft_voters > 1 and palisade_verdict_from_leader == 1
            unless ignoring (peer, state) palisade_verdict_member{state="unreachable"}
          ) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The failure of one more node can stop the cluster.
          description: Stop no node. `palisade status` names the unhealthy node or link. If there are only two voters, add a third.

      # The topics that are left out have their own alerts, except `upgrade`, which is no fault.
      - alert: PalisadeStatusWarning
        expr: >
          group by (cluster, namespace, service, topic) (
            palisade_verdict_findings{topic!~"quorum|election|commits|locks|sick|clone|grants|upgrade"}
            and ignoring (topic) palisade_verdict_from_leader == 1
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "`palisade status` has a warning with the topic `{{ $labels.topic }}`."
          description: Run `palisade status`, which names the nodes. docs/operating/problems.md says what to do.

      - alert: PalisadeDiskNearlyFull
        expr: raft_free_space_bytes < 2 * raft_free_space_floor_bytes
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} is nearly full. Soon the node cannot be the leader, and with a full disk it exits.
          description: Free space before it falls below `--free-space-floor`.

      # How long a certificate was valid at its last renewal. Each rule copies its own last value, which so outlasts the retention.
      - record: palisade:http_certificate_lifetime_seconds
        expr: >
          max_over_time((palisade_certificate_expiry_timestamp_seconds - time())[12h:5m])
          and changes(palisade_certificate_expiry_timestamp_seconds[12h]) > 0
          or last_over_time(palisade:http_certificate_lifetime_seconds[12h]) and palisade_certificate_expiry_timestamp_seconds

      - record: palisade:peer_certificate_lifetime_seconds
        expr: >
          max_over_time((raft_certificate_expiry_timestamp_seconds - time())[12h:5m])
          and changes(raft_certificate_expiry_timestamp_seconds[12h]) > 0
          or last_over_time(palisade:peer_certificate_lifetime_seconds[12h]) and raft_certificate_expiry_timestamp_seconds

      # A certificate that was renewed in the last 14 days counts only in the last fifth of its lifetime.
      - alert: PalisadeClientCertificateExpires
        expr: >
          palisade_certificate_expiry_timestamp_seconds - time() < 14 * 86400 unless (
            palisade_certificate_expiry_timestamp_seconds - time() > palisade:http_certificate_lifetime_seconds / 5
            and palisade_certificate_expiry_timestamp_seconds - time() > palisade:http_certificate_lifetime_seconds - 14 * 86400
          )
        labels: {severity: warning}
        annotations:
          summary: The HTTPS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          description: Run `palisaded renew` where you ran `palisaded setup`, or replace the certificate by hand.

      - alert: PalisadePeerCertificateExpires
        expr: >
          raft_certificate_expiry_timestamp_seconds - time() < 14 * 86400 unless (
            raft_certificate_expiry_timestamp_seconds - time() > palisade:peer_certificate_lifetime_seconds / 5
            and raft_certificate_expiry_timestamp_seconds - time() > palisade:peer_certificate_lifetime_seconds - 14 * 86400
          )
        labels: {severity: warning}
        annotations:
          summary: The peer certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          description: Run `palisaded renew` where you ran `palisaded setup`, or replace the certificate by hand.

      # Each verified backup makes this job due 26 hours later. The first is due 26 hours after a node's start, if that node
      # has run in the last 12 hours.
      - alert: PalisadeBackupMissing
        expr: >
          max by (cluster, namespace, service) (up{job="palisade-schedules"}) == 1
          unless on (cluster, namespace, service) palisade_job_due_timestamp_seconds{lock="palisade/backup"} > time()
          and on (cluster, namespace, service) (
            palisade_job_due_timestamp_seconds{lock="palisade/backup"}
            or time() - min_over_time(process_start_time_seconds{job="palisade"}[12h]) >= 26 * 3600
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: No verified backup was written for more than 26 hours.
          description: Run `backup-palisade` by hand where cron should run it, or read the log of the Helm chart's backup job. See docs/operating/backup.md.

      # The median is the value of most nodes. `for` leaves time to roll out a new file.
      - alert: PalisadeTokensDiffer
        expr: palisade_auth_file_hash != on (cluster, namespace, service) group_left () quantile by (cluster, namespace, service) (0.5, palisade_auth_file_hash)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has different access tokens from most nodes. It can reject valid clients, or accept unauthorized ones."
          description: Copy the file of `--auth-file` to the node, and run `systemctl reload palisaded` there.

      # Compares the clock that measures leases with Prometheus's own.
      - alert: PalisadeClockRate
        expr: abs(deriv(palisade_uptime_seconds[10m]) - 1) > 0.005 and palisade_uptime_seconds > 660
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.instance }} runs more than 0.5% too fast or too slow. Above 1%, a lock can have two holders.
          description: Add `maxslewrate 4000` to chrony.conf. If all nodes are reported, Prometheus's own clock is wrong.

      - alert: PalisadeLogNotRead
        expr: increase(palisade_dropped_log_lines_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is dropping log lines, including audit records."
          description: Check the process that reads the node's standard error, and its disk.

      # Clients retry, so a burst every few minutes needs no action.
      - alert: PalisadeOverloaded
        expr: sum by (cluster, namespace, service, code) (rate(palisade_refusals_total{code=~"overloaded|limit_reached"}[3m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The cluster keeps rejecting requests with the error `{{ $labels.code }}`.
          description: For `overloaded`, use faster disks, or increase `--max-in-flight-proposals` and `--max-in-flight-bytes`. Otherwise the error names its limit.

      # One access token is refused at 75% of the table.
      - alert: PalisadeMemoryNearlyFull
        expr: >
          palisade_table_memory_bytes / palisade_table_memory_limit_bytes > 0.7
          or palisade_history_memory_ratio > 0.7
          or palisade_old_run_memory_ratio > 0.7
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The memory for locks, job histories or old runs on {{ $labels.instance }} is over 70% full. New locks or jobs will soon be rejected.
          description: Look for a leak with `palisade quota`, delete old histories with `palisade forget`, lower `run_retention_ms`, or give the nodes more memory.

      # Each node answers from its own copy, so nodes that are cut off or stuck do not count.
      # A job that has never started has no series. To notice that, add a line for it after `) > 0`:
      #   or absent(palisade_job_due_timestamp_seconds{lock="reports/nightly"})
      # Keep `for` short: a job that runs every five minutes is overdue for only 150 s before its next run.
      - alert: PalisadeJobOverdue
        expr: >
          time() - max by (cluster, namespace, service, lock) (
            palisade_job_due_timestamp_seconds{lock!="palisade/backup"}
            unless on (cluster, namespace, service, instance) (raft_has_quorum == 0 or raft_apply_stall_seconds > 10)
          ) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The job {{ $labels.lock }} is overdue.
          description: "`palisade history` shows its attempts. If the job is no longer needed, `palisade retire` turns off this alert."

      - alert: PalisadeJobsNotWatched
        expr: max by (cluster, namespace, service) (up{job="palisade"}) == 1 unless on (cluster, namespace, service) up{job="palisade-schedules"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape job schedules from any node, so it cannot detect overdue jobs or missing backups.
          description: Add or repair the scrape job `palisade-schedules`. Its access token must read all locks, and at most 10,000 jobs may have a due time.

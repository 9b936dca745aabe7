# Alerts for Palisade, for `rule_files` in prometheus.yml. Each means that somebody must act now (critical) or this
# week (warning), and its description says how.
#
# They expect the nodes in a job named `palisade`. If one Prometheus watches several clusters, they must
# differ in one of the labels `cluster`, `namespace` and `service`. The Helm chart's ServiceMonitor sets the
# last two. Elsewhere, give each cluster's targets a label `cluster`.
groups:
  - name: palisade
    rules:
      # The alerts on the cluster's health stand on the verdict that `palisade status` shows. This rule selects the nodes
      # that have it from the leader. If none has, it selects those with a majority, or else all.
      - record: palisade:best_informed
        expr: >
          (2 * palisade_verdict_from_leader + raft_has_quorum) == on (cluster, namespace, service) group_left ()
          max by (cluster, namespace, service) (2 * palisade_verdict_from_leader + raft_has_quorum)

      # Missing data must not resolve an alert. So the alerts end with `or palisade:held`: those that were firing when
      # their node, or every node with a quorum, could no longer be scraped. A held alert has no meaningful $value.
      - record: palisade:held
        expr: >
          group without (alertstate) (
            ALERTS{alertname=~"Palisade.+", alertstate="firing"} and on (cluster, namespace, service, instance) (
              up{job="palisade"} == 0
              or (group by (cluster, namespace, service) (up{job="palisade"} == 0) unless on (cluster, namespace, service) raft_has_quorum == 1)
            )
          )

      # Prometheus uses the same port as clients. A failed scrape counts only if the leader reaches more members than
      # Prometheus does, so the target of a removed or future member does not.
      - record: palisade:client_port_down
        expr: >
          up{job="palisade"} == 0 and on (cluster, namespace, service) (
            max by (cluster, namespace, service) (
              count without (peer, state) (palisade_verdict_member{state!~"unreachable|diverged"}) and palisade:best_informed
            ) > count by (cluster, namespace, service) (raft_has_quorum == 1)
          )

      # 1 if a replicated cluster cannot survive another failure, as its clients see it. Otherwise 0.
      - record: palisade:no_spare_node
        expr: >
          min by (cluster, namespace, service) (palisade_verdict_may_fail and raft_voters > 1 and palisade:best_informed > 0)
          <= bool (count by (cluster, namespace, service) (palisade:client_port_down) or 0 * group by (cluster, namespace, service) (raft_voters))

      # An expired certificate makes scrapes fail, so keep the last known date.
      - record: palisade:certificate_expiry
        expr: >
          label_replace(palisade_certificate_expiry_timestamp_seconds, "certificate", "http", "", "")
          or label_replace(raft_certificate_expiry_timestamp_seconds, "certificate", "peer", "", "")
          or (last_over_time(palisade:certificate_expiry[6h]) and ignoring (certificate) up{job="palisade"} == 0)

      # How long before the expiry to alert: 14 days, or a fifth of the lifetime at the last renewal if that is less.
      - record: palisade:certificate_notice_seconds
        expr: >
          clamp(((palisade:certificate_expiry > last_over_time(palisade:certificate_expiry[6h] offset 1s)) - time()) / 5, 0, 14 * 86400)
          or (last_over_time(palisade:certificate_notice_seconds[6h]) and palisade:certificate_expiry)
          or 0 * palisade:certificate_expiry + 14 * 86400

      # Locks cannot be taken, or will soon be lost.

      # In Kubernetes, the targets vanish with their pods. So a cluster that was removed counts as down for an hour.
      - alert: PalisadeDown
        expr: >
          (
            group by (cluster, namespace, service) (max_over_time(up{job="palisade"}[1h]))
            unless max by (cluster, namespace, service) (up{job="palisade"}) == 1
          ) or absent_over_time(up{job="palisade"}[1h])
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: No node is reachable. Holders are about to lose their locks.
          description: Start the nodes; a majority is enough. If they are running, check whether Prometheus can authenticate.

      # Nodes before 0.5.0 export no verdict.
      - alert: PalisadeNoQuorum
        expr: >
          max by (cluster, namespace, service) (up{job="palisade"}) == 1
          unless on (cluster, namespace, service) (
            (palisade:best_informed unless ignoring (topic) palisade_verdict_findings{topic=~"quorum|election"})
            or (raft_has_quorum == 1 unless palisade_verdict_can_grant)
          )
          or on (cluster, namespace, service) palisade:held{alertname="PalisadeNoQuorum"}
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: The cluster has lost quorum. Nobody can acquire, renew or release a lock.
          description: >-
            Start the other nodes, or fix the network between them. If they are permanently lost, see "The last node" in
            docs/operating/backup.md.

      - alert: PalisadeNoGrants
        expr: >
          max by (cluster, namespace, service) (
            palisade_verdict_can_grant and palisade:best_informed
            unless ignoring (topic) palisade_verdict_findings{topic=~"quorum|election"}
          ) == 0
          or on (cluster, namespace, service) palisade:held{alertname="PalisadeNoGrants"}
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: The cluster has a quorum, but commits nothing or rejects all new locks.
          description: "`palisade status` names the cause."

      - alert: PalisadeRenewalsRefused
        expr: >
          sum by (cluster, namespace, service) (rate(raft_admission_refusals_total{priority="critical"}[5m])) > 0
          or on (cluster, namespace, service) palisade:held{alertname="PalisadeRenewalsRefused"}
        labels: {severity: critical}
        annotations:
          summary: The cluster is so overloaded that it rejects lease renewals.
          description: Find the clients causing the load.

      - alert: PalisadeRestoreHold
        expr: >
          max by (cluster, namespace, service) (palisade_restore_hold_seconds) > 0
          or on (cluster, namespace, service) palisade:held{alertname="PalisadeRestoreHold"}
        labels: {severity: critical}
        annotations:
          summary: The cluster was restored from a backup, and grants no locks yet.
          description: "`palisade status` shows for how long. If all old holders have stopped, run `palisade end-restore-hold`."

      - alert: PalisadeMemoryFull
        expr: >
          max without (quota) (
            palisade_table_memory_bytes / palisade_table_memory_limit_bytes or palisade_quota_used_ratio{quota="memory"}
          ) > 0.95
          or on (cluster, namespace, service, instance) palisade:held{alertname="PalisadeMemoryFull"}
        labels: {severity: critical}
        annotations:
          summary: The lock table, or an access token, has reached its memory limit on {{ $labels.instance }}. New locks are rejected.
          description: The log names the access token, and `palisade quota` counts its locks. Stop its leak, or give the nodes more memory.

      # Acknowledged changes may be lost.

      - alert: PalisadeNodeDiverged
        expr: >
          max by (cluster, namespace, service) (raft_diverged_members or palisade_verdict_member{state="diverged"}) > 0
          or on (cluster, namespace, service) palisade:held{alertname="PalisadeNodeDiverged"}
        labels: {severity: critical}
        annotations:
          summary: A node has stopped, because its data has diverged from the cluster's. A lock may have had two holders.
          description: "`palisade status` names the node. Keep its data directory, and see its log."

      # A clone that exits at each start is visible only for a part of the time. Only the node that rejects it exports its
      # address, but all nodes export the finding.
      - alert: PalisadeNodeCloned
        expr: >
          group by (cluster, namespace, service, peer, source) (
            max_over_time(palisade_rejected_clone[3m])
            or (ALERTS{alertname="PalisadeNodeCloned"} and on (cluster, namespace, service) palisade_verdict_findings{topic="clone"})
          )
          or on (cluster, namespace, service, peer, source) palisade:held{alertname="PalisadeNodeCloned"}
        labels: {severity: critical}
        annotations:
          summary: A clone of {{ $labels.peer }} connects from {{ $labels.source }}, and is rejected.
          description: Stop the clone. See "A cloned machine" in the handbook.

      - alert: PalisadeDiskRolledBack
        expr: >
          sum by (cluster, namespace, service) (increase(raft_rolled_back_followers_total[1h])) > 0
          or on (cluster, namespace, service) palisade:held{alertname="PalisadeDiskRolledBack"}
        labels: {severity: warning}
        annotations:
          summary: A node lost log entries that it had persisted. The leader has replicated them again.
          description: The leader's log names the node. Never restore a node's disk from a snapshot.

      - alert: PalisadeFencingTokensAhead
        expr: >
          max by (cluster, namespace, service) (
            palisade_fencing_tokens_ahead_seconds - min_over_time(palisade_fencing_tokens_ahead_seconds[1d])
          ) > 600
          or (
            max by (cluster, namespace, service) (palisade_fencing_tokens_ahead_seconds) > 600
            unless max by (cluster, namespace, service) (palisade_fencing_tokens_ahead_seconds offset 1d) > 600
          )
          or on (cluster, namespace, service) palisade:held{alertname="PalisadeFencingTokensAhead"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The fencing tokens are more than 10 minutes ahead of a node's clock.
          description: Check the date and time on all nodes, and then make a new backup.

      # One more failure could stop the cluster. Ten minutes leave time to reboot, or to catch up.

      - alert: PalisadeNodeLost
        expr: >
          group by (cluster, namespace, service, peer) (
            palisade_verdict_member{state="unreachable"} and ignoring (peer, state) palisade:best_informed > 0
          )
          or palisade:client_port_down
          or on (cluster, namespace, service, peer, instance) palisade:held{alertname="PalisadeNodeLost"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Node {{ or $labels.peer $labels.instance }} is unreachable {{ if $labels.peer }}from the leader{{ else }}on its client port{{ end }}.
          description: >-
            Start or replace the node before another one fails. If it is running, check its firewall, its certificates,
            and Prometheus's targets.

      # An unhealthy node that goes down has not recovered.
      - alert: PalisadeNodeSick
        expr: >
          group by (cluster, namespace, service, peer, state) (
            (palisade_verdict_member{state!~"working|unreachable|diverged"} and ignoring (peer, state) palisade:best_informed)
            or (
              ALERTS{alertname="PalisadeNodeSick", alertstate="firing"} and on (cluster, namespace, service, peer)
              (palisade_verdict_member{state="unreachable"} and ignoring (peer, state) palisade:best_informed)
            )
          )
          or on (cluster, namespace, service, peer, state) palisade:held{alertname="PalisadeNodeSick"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} is unhealthy: {{ $labels.state }}."
          description: Stop no other node. `palisade status` says what to do.

      # PalisadeNodeLost times each unreachable node separately, so that the reboots of a rolling reboot do not add up.
      # It misses a flapping node, which the second part detects.
      - alert: PalisadeNoSpareNode
        expr: >
          (
            palisade:no_spare_node == 1 unless on (cluster, namespace, service) (
              palisade_verdict_member{state="unreachable"} and ignoring (peer, state) palisade:best_informed
              unless on (cluster, namespace, service) ALERTS{alertname="PalisadeNoSpareNode", alertstate="firing"}
            )
          )
          or (
            avg_over_time(palisade:no_spare_node[2h]) > 0.5 and palisade:no_spare_node offset 2h
            and max_over_time(palisade:no_spare_node[5m]) == 1
            unless on (cluster, namespace, service) max_over_time(ALERTS{alertname="PalisadeNodeLost", alertstate="firing"}[2h])
          )
          or on (cluster, namespace, service) palisade:held{alertname="PalisadeNoSpareNode"}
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
            and ignoring (topic) palisade:best_informed
          )
          or on (cluster, namespace, service, topic) palisade:held{alertname="PalisadeStatusWarning"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "`palisade status` has a warning with the topic `{{ $labels.topic }}`."
          description: Run `palisade status`, which names the nodes. docs/operating/problems.md says what to do.

      - alert: PalisadeDiskNearlyFull
        expr: >
          raft_free_space_bytes < 2 * raft_free_space_floor_bytes
          or on (cluster, namespace, service, instance) palisade:held{alertname="PalisadeDiskNearlyFull"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} is nearly full. Soon the node cannot be the leader, and with a full disk it exits.
          description: Free space before it falls below `--free-space-floor`.

      - alert: PalisadeClientCertificateExpires
        expr: >
          max without (certificate) (palisade:certificate_expiry{certificate="http"} - time() < palisade:certificate_notice_seconds)
        labels: {severity: warning}
        annotations:
          summary: The HTTPS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          description: Run `palisaded renew` where you ran `palisaded setup`, or replace the certificate by hand.

      - alert: PalisadePeerCertificateExpires
        expr: >
          max without (certificate) (palisade:certificate_expiry{certificate="peer"} - time() < palisade:certificate_notice_seconds)
        labels: {severity: warning}
        annotations:
          summary: The peer certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          description: Run `palisaded renew` where you ran `palisaded setup`, or replace the certificate by hand.

      # Nodes forget the time of a backup when they restart, but Prometheus does not. A new cluster has 26 hours for its first.
      - alert: PalisadeBackupMissing
        expr: >
          time() - max by (cluster, namespace, service) (max_over_time(palisade_backup_timestamp_seconds[26h])) > 26 * 3600
          and on (cluster, namespace, service) (palisade_uptime_seconds > 26 * 3600 or last_over_time(up{job="palisade"}[6h] offset 26h))
          and on (cluster, namespace, service) up{job="palisade"}
          or on (cluster, namespace, service) palisade:held{alertname="PalisadeBackupMissing"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The cluster has not been backed up for more than 26 hours.
          description: >-
            Run `backup-palisade` by hand where cron should run it; it says what is wrong. docs/operating/backup.md has the
            lines for cron.

      # The median is the value of most nodes. `for` leaves time to roll out a new file.
      - alert: PalisadeTokensDiffer
        expr: >
          palisade_auth_file_hash != on (cluster, namespace, service) group_left ()
          quantile by (cluster, namespace, service) (0.5, palisade_auth_file_hash)
          or on (cluster, namespace, service, instance) palisade:held{alertname="PalisadeTokensDiffer"}
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} has different access tokens from most nodes. It can reject valid clients, or accept
            unauthorized ones.
          description: Copy the file of `--auth-file` to the node, and run `systemctl reload palisaded` there.

      # Compares the clock that measures leases with Prometheus's own.
      - alert: PalisadeClockRate
        expr: >
          abs(deriv(palisade_uptime_seconds[10m]) - 1) > 0.005 and palisade_uptime_seconds > 660
          or on (cluster, namespace, service, instance) palisade:held{alertname="PalisadeClockRate"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.instance }} runs more than 0.5% too fast or too slow. Above 1%, a lock can have two holders.
          description: >-
            Limit the rate of the node's clock: `maxslewrate 4000` in chrony.conf. If all nodes are reported,
            Prometheus's own clock is wrong.

      - alert: PalisadeLogNotRead
        expr: >
          increase(palisade_dropped_log_lines_total[10m]) > 0
          or on (cluster, namespace, service, instance) palisade:held{alertname="PalisadeLogNotRead"}
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is dropping log lines, including audit records."
          description: Check the process that reads the node's standard error, and its disk.

      # Clients retry, so a burst every few minutes needs no action.
      - alert: PalisadeOverloaded
        expr: >
          sum by (cluster, namespace, service) (rate(palisade_refusals_total{code=~"overloaded|limit_reached"}[3m])) > 0
          or on (cluster, namespace, service) palisade:held{alertname="PalisadeOverloaded"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The cluster keeps rejecting requests because of its limits.
          description: >-
            Use fewer clients or faster disks, or increase `--max-in-flight-proposals` and `--max-in-flight-bytes`.

      # One access token is refused at 75% of the table.
      - alert: PalisadeMemoryNearlyFull
        expr: >
          palisade_table_memory_bytes / palisade_table_memory_limit_bytes > 0.7 or palisade_history_memory_ratio > 0.7
          or on (cluster, namespace, service, instance) palisade:held{alertname="PalisadeMemoryNearlyFull"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The memory for locks or job histories on {{ $labels.instance }} is over 70% full. New locks or jobs will soon be rejected.
          description: >-
            If `palisade_history_memory_ratio` is high, delete old histories with `palisade forget --prefix P --older-than 30d`.
            Otherwise look for an access token with many locks in `palisade quota`. Or give the nodes more memory.

      # Scheduled jobs.

      # Each node answers from its own copy, so nodes that are cut off or stuck do not count.
      # A job that has never started has no series. To notice that, add a line for it after `) > 0`:
      #   or absent(palisade_job_due_timestamp_seconds{lock="reports/nightly"})
      # Keep `for` short: a job that runs every five minutes is overdue for only 150 s before its next run.
      - alert: PalisadeJobOverdue
        expr: >
          time() - max by (cluster, namespace, service, lock) (
            palisade_job_due_timestamp_seconds
            unless on (cluster, namespace, service, instance) (raft_has_quorum == 0 or raft_apply_stall_seconds > 10)
          ) > 0
          or group by (cluster, namespace, service, lock) (
            ALERTS{alertname="PalisadeJobOverdue", alertstate="firing"}
            and on (cluster, namespace, service) max by (cluster, namespace, service) (up{job="palisade-schedules"}) == 0
          )
          or on (cluster, namespace, service, lock) palisade:held{alertname="PalisadeJobOverdue"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The job {{ $labels.lock }} is overdue.
          description: >-
            `palisade history` with the job's name shows its attempts. If the job is no longer needed, `palisade retire`
            turns off this alert.

      - alert: PalisadeJobsNotWatched
        expr: >
          max by (cluster, namespace, service) (up{job="palisade"}) == 1
          unless max by (cluster, namespace, service) (up{job="palisade-schedules"}) == 1
          or on (cluster, namespace, service) palisade:held{alertname="PalisadeJobsNotWatched"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape job schedules from any node, so it cannot detect overdue jobs.
          description: >-
            Add or repair the scrape job `palisade-schedules` of prometheus.yml. Its access token must read all locks,
            and at most 10,000 jobs may have a due time.

# Alerts for Palisade, for `rule_files` in prometheus.yml. The description of each says what to do.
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
          summary: No node answers. Holders are about to lose their locks.
          description: Start the nodes; a majority is enough. If the nodes run, check whether Prometheus can log in.

      # Nodes before 0.5.0 export no verdict.
      - alert: PalisadeNoQuorum
        expr: >
          max by (cluster, namespace, service) (up{job="palisade"}) == 1
          unless on (cluster, namespace, service) (
            (palisade:best_informed unless ignoring (topic) palisade_verdict_findings{topic=~"quorum|election"})
            or (raft_has_quorum == 1 unless palisade_verdict_can_grant)
          )
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: The cluster has no majority that works. Nobody can acquire, renew or release a lock.
          description: >-
            Start the other nodes, or fix the network between them. If they are lost for good, see "The last node" in
            docs/operating/backup.md.

      - alert: PalisadeNoGrants
        expr: >
          max by (cluster, namespace, service) (
            palisade_verdict_can_grant and palisade:best_informed
            unless ignoring (topic) palisade_verdict_findings{topic=~"quorum|election"}
          ) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: The cluster has a majority, but it commits nothing, or refuses all new locks.
          description: "`palisade status` names the cause."

      - alert: PalisadeRenewalsRefused
        expr: sum by (cluster, namespace, service) (rate(raft_admission_refusals_total{priority="critical"}[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: The cluster is so overloaded that it refuses to renew leases.
          description: Find the clients causing the load.

      - alert: PalisadeRestoreHold
        expr: max by (cluster, namespace, service) (palisade_restore_hold_seconds) > 0
        labels: {severity: critical}
        annotations:
          summary: >-
            The cluster was restored from a backup and grants no lock for another
            {{ $value | humanizeDuration }}.
          description: Wait. If all old holders have stopped, `palisade end-restore-hold` ends it.

      - alert: PalisadeMemoryFull
        expr: >-
          max by (cluster, namespace, service) (
            palisade_table_memory_bytes / palisade_table_memory_limit_bytes or palisade_quota_used_ratio{quota="memory"}
          ) > 0.95
        labels: {severity: critical}
        annotations:
          summary: The lock table, or an access token, has reached its memory limit. New locks are refused, but renewals and releases work.
          description: The log names the access token, and `palisade quota` counts its locks. Stop its leak, or give the nodes more memory.

      # Acknowledged changes may be lost.

      - alert: PalisadeNodeDiverged
        expr: max by (cluster, namespace, service) (raft_diverged_members) > 0
        labels: {severity: critical}
        annotations:
          summary: A node has stopped, because its data contradicts the cluster's. A lock may have had two holders.
          description: "`palisade status` names the node. Keep its data directory, and see its log."

      # A clone that exits at each start is visible only for a part of the time.
      - alert: PalisadeNodeCloned
        expr: group by (cluster, namespace, service, peer, source) (max_over_time(palisade_rejected_clone[3m]))
        labels: {severity: critical}
        annotations:
          summary: A clone of {{ $labels.peer }} connects from {{ $labels.source }}, and is rejected.
          description: Stop the clone. See "A cloned machine" in the handbook.

      - alert: PalisadeDiskRolledBack
        expr: sum by (cluster, namespace, service) (increase(raft_rolled_back_followers_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: A node had lost changes that it had stored. It has got them again.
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
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The fencing tokens are {{ $value | humanizeDuration }} ahead of a node's clock.
          description: Check the date and time on all nodes, and then make a new backup.

      # One more failure could stop the cluster.

      - alert: PalisadeNodeLost
        expr: >
          group by (cluster, namespace, service, peer) (
            palisade_verdict_member{state="unreachable"} and ignoring (peer, state) palisade:best_informed > 0
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.peer }} does not answer the leader.
          description: Start the node, or replace it, before another one fails.

      - alert: PalisadeNodeSick
        expr: >
          group by (cluster, namespace, service, peer, state) (
            palisade_verdict_member{state!~"working|unreachable|diverged"} and ignoring (peer, state) palisade:best_informed
          )
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} answers, but the cluster cannot rely on it: {{ $labels.state }}."
          description: Stop no other node. `palisade status` says what to do.

      # A node that does not answer at all is reported as PalisadeNodeLost.
      - alert: PalisadeNoSpareNode
        expr: >
          group by (cluster, namespace, service) (
            palisade_verdict_may_fail == 0 and raft_voters > 2 and palisade:best_informed > 0
            unless ignoring (peer, state) palisade_verdict_member{state="unreachable"}
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The failure of one more node can stop the cluster.
          description: Stop no node. `palisade status` names the node or the link that does not work.

      # The topics that are left out have their own alerts, except `upgrade`, which is no fault.
      - alert: PalisadeStatusWarning
        expr: >
          group by (cluster, namespace, service, topic) (
            palisade_verdict_findings{topic!~"quorum|election|commits|locks|sick|clone|grants|upgrade"}
            and ignoring (topic) palisade:best_informed
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "`palisade status` has a warning with the topic `{{ $labels.topic }}`."
          description: Run `palisade status`, which names the nodes. docs/operating/problems.md says what to do.

      - alert: PalisadeDiskNearlyFull
        expr: raft_free_space_bytes < 2 * raft_free_space_floor_bytes
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} has {{ $value | humanize1024 }}B of free space. Soon it cannot lead; when the
            disk is full, it stops.
          description: Free space before it falls below `--free-space-floor`.

      - alert: PalisadeClientCertificateExpires
        expr: palisade_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: The HTTPS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          description: Run `palisaded renew` where you ran `palisaded setup`, or replace the certificate by hand.

      - alert: PalisadePeerCertificateExpires
        expr: raft_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: The peer certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          description: Run `palisaded renew` where you ran `palisaded setup`, or replace the certificate by hand.

      # Nodes forget it when they restart, but Prometheus does not.
      - alert: PalisadeBackupMissing
        expr: >
          time() - max by (cluster, namespace, service) (max_over_time(palisade_backup_timestamp_seconds[26h])) > 26 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Nobody has made a backup of the cluster for more than 26 hours.
          description: >-
            Run `backup-palisade` by hand where cron should run it; it says what is wrong. docs/operating/backup.md has the
            lines for cron.

      # The median is the value of most nodes.
      - alert: PalisadeTokensDiffer
        expr: >
          palisade_auth_file_hash != on (cluster, namespace, service) group_left ()
          quantile by (cluster, namespace, service) (0.5, palisade_auth_file_hash)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} accepts other access tokens than most nodes. Clients are refused there, or let in
            that should not be.
          description: Copy the file of `--auth-file` to the node, and run `systemctl reload palisaded` there.

      # Compares the clock that measures leases with Prometheus's own.
      - alert: PalisadeClockRate
        expr: abs(deriv(palisade_uptime_seconds[10m]) - 1) > 0.005 and palisade_uptime_seconds > 660
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The clock of {{ $labels.instance }} runs {{ $value | humanizePercentage }} too fast or too slow. Above
            1%, a lock can have two holders.
          description: >-
            Limit the rate of the node's clock: `maxslewrate 4000` in chrony.conf. If all nodes are reported,
            Prometheus's own clock is wrong.

      - alert: PalisadeElections
        expr: max by (cluster, namespace, service) (increase(raft_leader_changes_total[10m])) > 2
        labels: {severity: warning}
        annotations:
          summary: The leader changed {{ $value | humanize }} times within 10 minutes.
          description: Look for overloaded machines, a bad network, or stopped processes.

      - alert: PalisadeSlowDisk
        expr: histogram_quantile(0.99, rate(raft_log_sync_seconds_bucket[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Syncs of the log on {{ $labels.instance }} take up to {{ $value | humanizeDuration }}.
          description: Use a faster disk. Leases with short TTLs are at risk.

      - alert: PalisadeLogNotRead
        expr: increase(palisade_dropped_log_lines_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops log lines, also those of the audit log."
          description: Check the program that reads the node's standard error, and its disk.

      - alert: PalisadeOverloaded
        expr: >
          sum by (cluster, namespace, service) (rate(palisade_refusals_total{code=~"overloaded|limit_reached"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The cluster refuses {{ $value | humanize }} requests a second because of its limits.
          description: >-
            Use fewer clients or faster disks, or raise `--max-in-flight-proposals` and `--max-in-flight-bytes`.

      # One access token is refused at 75% of the table.
      - alert: PalisadeMemoryNearlyFull
        expr: >
          max by (cluster, namespace, service) (
            palisade_table_memory_bytes / palisade_table_memory_limit_bytes > 0.7 or palisade_history_memory_ratio > 0.7
          )
        labels: {severity: warning}
        annotations:
          summary: >-
            The memory for locks, or its share for the jobs' histories, is {{ $value | humanizePercentage }} full. New locks
            or new jobs will soon be refused.
          description: >-
            If `palisade_history_memory_ratio` is high, delete old histories with `palisade forget --prefix P --older-than 30d`.
            Otherwise look for an access token with many locks in `palisade quota`. Or give the nodes more memory.

      - alert: PalisadeQuotaNearlyUsed
        expr: max by (cluster, namespace, service) (palisade_quota_used_ratio) > 0.8
        labels: {severity: warning}
        annotations:
          summary: An access token uses {{ $value | humanizePercentage }} of a quota and will soon be refused.
          description: >-
            `palisade quota` shows which one, and changes it. It does not show the quota `memory`, which grows with the
            memory of the nodes.

      # Something is wrong with a lock, and not with the cluster. The console shows which.

      # Each node answers from its own copy, so nodes that are cut off or stuck do not count.
      # A job that has never started has no series. To notice that, add a line for it at the end of `expr`:
      #   or absent(palisade_job_due_timestamp_seconds{lock="reports/nightly"})
      # Keep `for` short: a job that runs every five minutes is overdue for only 150 s before its next run.
      - alert: PalisadeJobOverdue
        expr: >
          time() - max by (cluster, namespace, service, lock) (
            palisade_job_due_timestamp_seconds
            unless on (cluster, namespace, service, instance) (raft_has_quorum == 0 or raft_apply_stall_seconds > 10)
          ) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The job {{ $labels.lock }} should have succeeded {{ $value | humanizeDuration }} ago.
          description: >-
            `palisade history` with the job's name shows its attempts. If the job is no longer needed, `palisade retire`
            ends this alert.

      - alert: PalisadeJobsNotWatched
        expr: >
          max by (cluster, namespace, service) (up{job="palisade"}) == 1
          unless max by (cluster, namespace, service) (up{job="palisade-schedules"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Prometheus gets the jobs' due dates from no node, so it cannot see an overdue job.
          description: >-
            Add or repair the scrape job `palisade-schedules` of prometheus.yml. Its access token must read all locks,
            and at most 10,000 jobs may have a due date.

      - alert: PalisadeLongWait
        expr: max by (cluster, namespace, service) (palisade_longest_wait_seconds) > 3600
        labels: {severity: warning}
        annotations:
          summary: A request has been waiting for its lock for {{ $value | humanizeDuration }}.
          description: Find the holder in the console.

      - alert: PalisadeOldLock
        expr: max by (cluster, namespace, service) (palisade_oldest_lock_seconds) > 7 * 86400
        labels: {severity: info}
        annotations:
          summary: A lock has been held for {{ $value | humanizeDuration }}.
          description: >-
            Find the holder in the console. Delete this rule if your programs hold locks for longer than a week.

      - alert: PalisadeLocksHeldBack
        expr: max by (cluster, namespace, service) (palisade_delayed_locks{reason="held_back"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value | humanize }} locks are closed, because an administrator ended their holder's lease and it may
            still be running.
          description: >-
            Wait, or free the locks if their old holder has stopped: `palisade force-release NAME --now`.

      # Clients of Redis often let their locks expire on purpose.
      - alert: PalisadeLocksExpire
        expr: >
          max by (cluster, namespace, service) (
            increase(palisade_lost_locks_total{reason="expired",port!="redis"}[10m])
          ) > 10
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value | humanize }} locks expired within 10 minutes. Their holders crashed, or cannot reach the
            cluster.
          description: Find out why the holders stopped renewing.

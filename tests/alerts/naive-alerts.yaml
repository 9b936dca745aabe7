# Plausible rules that fire in a healthy cluster. They show that the recording of test_month.py has the states that could mislead a rule.
groups:
  - name: naive
    rules:
      - alert: PalisadeLongWait
        expr: palisade_longest_wait_seconds > 3600
      - alert: PalisadeOldLock
        expr: palisade_oldest_lock_seconds > 7 * 86400
      - alert: PalisadeBackupMissing
        expr: time() - max(max_over_time(palisade_backup_timestamp_seconds[26h])) > 26 * 3600
        for: 15m
      - alert: PalisadeNodeLost
        expr: group by (peer) (palisade_verdict_member{state="unreachable"})
        for: 1m
      - alert: PalisadeElections
        expr: increase(raft_leader_changes_total[10m]) > 2
      - alert: PalisadeLocksHeldBack
        expr: max(palisade_delayed_locks{reason="held_back"}) > 0
        for: 5m

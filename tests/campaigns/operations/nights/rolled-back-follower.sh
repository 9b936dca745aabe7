# shellcheck shell=bash
# A follower's virtual machine is restored from a snapshot. Afterwards, another node is stopped.
cluster
eventually "Prometheus watches the leader" has_scraped a
copy_disk c
for _ in 1 2 3; do eventually "locks are granted" grants >/dev/null; done
stop c -KILL
roll_back c
start c
eventually "the leader's log names the cause" logs a "has lost log entries"
eventually "an alert fires" fires PalisadeDiskRolledBack
ready c
eventually "all lock tables are equal" quietly palisade members compare
stop b
within 10 "locks are granted with the rolled-back node" grants
verdict_is_shared a c

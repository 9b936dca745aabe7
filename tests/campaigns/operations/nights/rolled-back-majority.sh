# shellcheck shell=bash
# While b is down, a and c grant a lock. Then the disk of c goes back in time, and b and c grant the same lock.
fencing_token() { api "$1" /v1/acquire --data '{"lock": "job", "ttl_ms": 600000}' | jq --exit-status .token; }
cluster
copy_disk c
stop b
first=$(fencing_token a)
for _ in 1 2 3; do eventually "locks are granted" grants >/dev/null; done
stop c -KILL
stop a -KILL
roll_back c
start b
start c
ready b c
(($(fencing_token b) > first)) || fail "the fencing token has fallen"
step "the second holder has the higher fencing token"

start a
within 10 "a stops, because it knows the first holder" has_ended a
logs a "has diverged from the cluster's" || fail "its log does not say why"
within 10 "locks are granted" grants
eventually "status names the cause" status_says "has diverged"
eventually "an alert fires" fires PalisadeNodeDiverged
verdict_is_shared b c

mv palisade-cluster/a/data a.diverged
palisade members remove a --yes >/dev/null
start a
ready a
eventually "an empty node has replaced it" quietly palisade members compare
eventually "the alert ends" not fires PalisadeNodeDiverged

# shellcheck shell=bash
# All disks go back to snapshots. First the nodes are just started, then the handbook's steps are followed.
acquire() { api a /v1/acquire --data '{"lock": "job", "ttl_ms": 600000}'; }
go_back() {
    for node in a b c; do stop $node -KILL; done
    roll_back a b c
}
cluster
copy_disk a b c
first=$(acquire | jq --exit-status .token)
go_back
for node in a b c; do start $node; done
ready a b c
second=$(acquire | jq --exit-status .token)
((second > first)) || fail "the fencing token has fallen"
step "the next holder has a higher fencing token"
verdict_is_shared a b c

go_back
(cd palisade-cluster/a && palisaded backup --config palisaded.toml ../../snapshot.backup) >backup.log 2>&1
for node in a b c; do mv palisade-cluster/$node/data $node.old; done
(cd palisade-cluster/a && palisaded restore --config palisaded.toml --backup ../../snapshot.backup --keep-tokens admin) 2>restore.log
for node in a b c; do start $node; done
ready a b c
[[ $(acquire | jq --raw-output .code) == held_back ]] || fail "a lock was granted while its old holder may work"
step "the restored cluster waits for the old holders"
palisade end-restore-hold --yes >/dev/null 2>&1
(($(acquire | jq --exit-status .token) > second)) || fail "the fencing token has fallen"
step "then it grants the lock with a higher fencing token"

# shellcheck shell=bash
# In an idle cluster, the syncs of a follower never end.
# shellcheck source=tests/campaigns/operations/nights/sicknesses.bash
. "$REPOSITORY/tests/campaigns/operations/nights/sicknesses.bash"
cluster_whose_disks_can_hang
touch c.hangs
# `palisade members transfer` would wait a minute for c.
to_c=$(api a /v1/cluster | jq -c '.members[] | select(.name == "c") | {to_node_id: .node_id}')
[[ $(api a /v1/cluster/transfer --data "$to_c" | jq -r .code) == member_not_ready ]] || fail "c may become the leader"
! palisade members remove b --yes 2>/dev/null || fail "the last working follower is removed"
may_not_stop b || fail "b may be stopped"
within 10 "locks are granted" grants
within 10 "status names the disk" status_says "c has a stalled disk"
within 5 "the log names the disk" logs c "the disk is stalled"
within 5 "c is not ready" not is_ready c
eventually "an alert names the disk" fires PalisadeNodeSick c disk_hangs
verdict_is_shared a b c
is_leader a || fail "the leader has changed"
rm c.hangs
palisade members may-stop b --wait 20s >/dev/null || fail "b may not be stopped although c works again"
step "b may be stopped when c works again"

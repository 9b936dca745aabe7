# shellcheck shell=bash
# The data directories of two running nodes are deleted. The nodes are then replaced, one at a time.
# shellcheck source=tests/campaigns/operations/nights/sicknesses.bash
. "$REPOSITORY/tests/campaigns/operations/nights/sicknesses.bash"
cluster
rm -r palisade-cluster/{b,c}/data
may_not_stop a || fail "the only node with data may be stopped"
eventually "the log names the cause" logs b "was deleted or replaced"
eventually "an alert names the cause" fires PalisadeNodeSick c data_lost
verdict_is_shared a b c
for node in b c; do
    palisade members remove $node --yes >/dev/null
    eventually "$node has ended" has_ended $node
    start $node
    eventually "$node is a voter again" status_says "of 3 voters are healthy"
done
eventually "all nodes work" status_says "3 of 3 voters are healthy"
verdict_is_shared a b c

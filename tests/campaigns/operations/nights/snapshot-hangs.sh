# shellcheck shell=bash
# The leader's log works, but the sync of its snapshot never ends.
# shellcheck source=tests/campaigns/operations/nights/sicknesses.bash
. "$REPOSITORY/tests/campaigns/operations/nights/sicknesses.bash"
cluster_whose_disks_can_hang
echo /snapshots/ >a.hangs
api a /v1/cluster/snapshot --data '{}' --fail --output /dev/null
within 10 "locks are granted" grants
within 15 "the log names the disk" logs a "a write of a snapshot does not complete"
within 10 "another node leads" is_replaced
within 10 "locks are still granted" grants
within 5 "status names the disk" status_says "a has a stalled disk"
eventually "an alert names the disk" fires PalisadeNodeSick a disk_hangs
verdict_is_shared a b c

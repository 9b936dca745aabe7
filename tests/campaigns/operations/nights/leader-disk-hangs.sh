# shellcheck shell=bash
# The leader's syncs never end. Then somebody stops another node, although told not to.
# shellcheck source=tests/campaigns/operations/nights/sicknesses.bash
. "$REPOSITORY/tests/campaigns/operations/nights/sicknesses.bash"
cluster_whose_disks_can_hang
touch a.hangs
within 10 "locks are granted" grants
within 10 "another node leads" is_replaced
within 10 "locks are still granted" grants
within 5 "the log names the disk" logs a "the disk is stalled"
within 5 "a is not ready" not is_ready a
within 5 "status names the disk" status_says "a has a stalled disk"
within 5 "b may not be stopped" may_not_stop b
within 5 "a may be stopped" may_stop a
eventually "an alert names the disk" fires PalisadeNodeSick a disk_hangs
verdict_is_shared a b c
! fires PalisadeNoQuorum || fail "an alert says that there is no majority"
stop b
within 5 "status fails" status_fails
rm a.hangs
within 10 "locks are granted when the disk works again" grants

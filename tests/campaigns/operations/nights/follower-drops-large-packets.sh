# shellcheck shell=bash
# A follower answers heartbeats, but gets no large entries. Then the other follower fails.
# shellcheck source=tests/campaigns/operations/nights/sicknesses.bash
. "$REPOSITORY/tests/campaigns/operations/nights/sicknesses.bash"
cluster
drop_large_packets c
send_large_value a
may_not_stop b || fail "b may be stopped"
! palisade members remove b --yes 2>/dev/null || fail "the last working follower is removed"
within 10 "locks are granted" grants
within 10 "the log of c names the cause" logs c "large packets"
within 5 "c is not ready" not is_ready c
within 15 "status names the cause" status_says "c has a network link that drops large packets"
eventually "an alert says that no node may fail" fires PalisadeNoSpareNode
eventually "an alert names c" fires PalisadeNodeSick c drops_large_packets
verdict_is_shared a b c
stop b
within 5 "status fails" status_fails
within 5 "the leader's log says that it commits nothing" logs a "commits nothing"
eventually "an alert says that no majority works" fires PalisadeNoQuorum
pass_large_packets
within 10 "locks are granted when the link works again" grants

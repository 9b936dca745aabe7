# shellcheck shell=bash
# The leader's link drops large packets, and one large value blocks all entries behind it.
# shellcheck source=tests/campaigns/operations/nights/sicknesses.bash
. "$REPOSITORY/tests/campaigns/operations/nights/sicknesses.bash"
cluster
drop_large_packets a
send_large_value a
within 10 "locks are granted" grants
within 5 "another node leads" is_replaced
within 5 "the log names the cause" logs a "large packets"
within 15 "b may not be stopped" may_not_stop b
term() { api b /v1/cluster | jq .term; }
elected_in=$(term)
eventually "an alert names the cause" fires PalisadeNodeSick a drops_large_packets
verdict_is_shared a b c
within 5 "status names the cause" status_says "a has a network link that drops large packets"
within 5 "locks are still granted" grants
[[ $(term) == "$elected_in" ]] || fail "the leader has changed again"

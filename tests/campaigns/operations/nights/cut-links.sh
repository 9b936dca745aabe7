# shellcheck shell=bash
# One link at a time fails: between the followers, only for new connections, and between the leader and a follower.
# shellcheck source=tests/campaigns/operations/nights/sicknesses.bash
. "$REPOSITORY/tests/campaigns/operations/nights/sicknesses.bash"
# block FROM TO [MATCH]
block() {
    on "$2" nft -f - <<<"table inet cut { chain input {
        type filter hook input priority 0; ip saddr ${ADDRESS[$1]} ${3:-} drop
    }; }"
}
mend() {
    on "$1" nft delete table inet cut
    eventually "the alert ends" not fires PalisadeStatusWarning
}
cluster
block b c
eventually "status names the link" status_says "b (10.0.0.2:7201) and c (10.0.0.3:7201) cannot reach each other"
eventually "an alert says that no node may fail" fires PalisadeNoSpareNode
verdict_is_shared a b c
may_not_stop a || fail "the leader may be stopped"
may_stop b || fail "b may not be stopped"
mend c

block b c "tcp dport 7201"
eventually "status names the port" status_says "b cannot open connections to c"
verdict_is_shared a b c
may_stop a || fail "the leader may not be stopped"
mend c

block a c
eventually "status names the leader's link" status_says "a (10.0.0.1:7201) and c (10.0.0.3:7201) cannot reach each other"
verdict_is_shared a b c
may_not_stop b || fail "b may be stopped"

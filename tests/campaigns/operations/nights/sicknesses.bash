# shellcheck shell=bash
# Faulty disks and networks, for the nights beside this file.

# Like `cluster`. The syncs of a node hang while the file NODE.hangs exists: see hanging-disk.c.
cluster_whose_disks_can_hang() {
    local node
    cc -shared -fPIC -o hanging-disk.so "$REPOSITORY/tests/campaigns/operations/nights/hanging-disk.c"
    set_up a=10.0.0.1 b=10.0.0.2 c=10.0.0.3
    for node in a b c; do start $node "LD_PRELOAD=$PWD/hanging-disk.so" "HANGING_DISK=$PWD/$node.hangs"; done
    ready a b c
    make_leader a
    start_prometheus
}

# drop_large_packets NODE: between this node and the other nodes, packets of more than 1,200 bytes are lost.
drop_large_packets() {
    local node
    for node in a b c; do
        local from=${ADDRESS[$1]}
        [[ $node != "$1" ]] || from=10.0.0.1-10.0.0.3
        on $node nft -f - <<<"table inet mtu { chain input {
            type filter hook input priority 0; ip saddr $from meta length > 1200 drop
        }; }"
    done
}

pass_large_packets() {
    local node
    for node in a b c; do on $node nft delete table inet mtu; done
}

# send_large_value NODE: asks for a lock whose entry needs a large packet, and does not wait long for the answer.
send_large_value() {
    api "$1" /v1/acquire --header 'palisade-timeout-ms: 300' --output /dev/null \
        --data "{\"lock\":\"large\",\"value\":\"$(printf '%01500d' 0)\"}"
}

may_stop() { palisade members may-stop "$1" >/dev/null; }
may_not_stop() { [[ $(palisade members may-stop "$1") == no:* ]]; }
is_replaced() { is_leader b || is_leader c; }

status_fails() {
    local status=0
    palisade status >/dev/null 2>&1 || status=$?
    [[ $status -eq 69 ]]
}

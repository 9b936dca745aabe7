# Functions to rehearse the handbook's procedures on one machine. Load them with `.` in an empty folder.
# Linux answers on every address in 127.0.0.0/8. So 127.0.0.1 to 127.0.0.4 stand for four machines with the usual ports.
PEERS=127.0.0.1:7201,127.0.0.2:7201,127.0.0.3:7201
export PALISADE_ENDPOINTS=http://127.0.0.1:7101,http://127.0.0.2:7101,http://127.0.0.3:7101

# start NAME ADDRESS ARGUMENTS...: starts a node in the background. Its log is NAME.log.
start() {
    local name=$1 address=$2
    shift 2
    palisaded serve --name "$name" --data-dir "$name" \
        --listen-http "$address:7101" --listen-peer "$address:7201" "$@" >>"$name.log" 2>&1 &
    echo $! >"$name.pid"
    disown
}

# stop NAME [SIGNAL]: stops a node and waits until it has ended.
stop() {
    kill "${2:--TERM}" "$(cat "$1.pid")"
    ended "$1"
}

# ended NAME: waits until the node has ended.
ended() {
    while kill -0 "$(cat "$1.pid")" 2>/dev/null; do sleep 0.1; done
}

# ready ADDRESS...: waits until these nodes are ready, for at most a minute each.
ready() {
    local address
    for address; do
        curl -sS --retry 60 --retry-delay 1 --retry-all-errors -o /dev/null -f "http://$address:7101/readyz" 2>/dev/null
    done
}

# voters N: waits until the cluster has N voters.
voters() {
    until [ "$(palisade status --json | jq '[.members[] | select(.voter)] | length')" = "$1" ]; do sleep 0.2; done
}

# post ADDRESS ROUTE JSON: sends a request to the HTTP API of a node of three_nodes, and prints the response.
post() {
    curl -s "http://$1:7101/v1/$2" -H 'content-type: application/json' -d "$3"
}

# three_nodes: starts a cluster of the nodes a, b and c.
three_nodes() {
    start a 127.0.0.1 --initial-peers $PEERS
    start b 127.0.0.2 --initial-peers $PEERS
    start c 127.0.0.3 --initial-peers $PEERS
    ready 127.0.0.1 127.0.0.2 127.0.0.3
}

# secured_nodes: starts a cluster of the nodes a, b and c, with certificates and access tokens from `palisaded setup`.
# It writes their process ids to node1.pid, node2.pid and node3.pid, and logs you in as the administrator.
secured_nodes() {
    local node number=1
    palisaded setup --config-dir . --data-dir data a=127.0.0.1 b=127.0.0.2 c=127.0.0.3 >setup.log || return
    for node in a b c; do
        (cd "palisade-cluster/$node" && exec palisaded serve --config palisaded.toml >log 2>&1) &
        echo $! >"node$number.pid"
        disown
        number=$((number + 1))
    done
    unset PALISADE_ENDPOINTS
    export CURL_CA_BUNDLE=$PWD/palisade-cluster/operator/http-ca.crt
    for number in 1 2 3; do
        until curl -sf -o /dev/null "https://127.0.0.$number:7101/readyz"; do sleep 0.2; done
    done
    palisade login https://127.0.0.1:7101,https://127.0.0.2:7101,https://127.0.0.3:7101 --ca "$CURL_CA_BUNDLE" \
        <palisade-cluster/operator/admin.token
}

# shellcheck shell=bash
# What the nights of tests/campaigns/operations/rehearse-sickness work with. Each night begins in an empty folder and in new namespaces.
#
# The machines a, b and c are network namespaces with the addresses 10.0.0.1 to 10.0.0.3 on their interface eth0. Their
# other ends, port-a to port-c, are on a bridge. Clients and Prometheus run beside the bridge, at 10.0.0.100. The disk of
# node a is the folder palisade-cluster/a, and its log is a.log.

declare -A ADDRESS=([a]=10.0.0.1 [b]=10.0.0.2 [c]=10.0.0.3)
export HOME=$PWD
export PALISADE_ENDPOINTS=https://10.0.0.1:7101,https://10.0.0.2:7101,https://10.0.0.3:7101
export PALISADE_CA=$PWD/palisade-cluster/operator/http-ca.crt
export PALISADE_TOKEN_FILE=$PWD/palisade-cluster/operator/admin.token
unset XDG_CONFIG_HOME

# shellcheck source=tests/support/common.sh
. "$REPOSITORY/tests/support/common.sh"

fail() {
    echo "FAILED: $1" >&2
    tail -n 12 ./*.log | cut -c 1-400 >&2 || true
    exit 1
}

# on MACHINE COMMAND...
on() { ip netns exec "$@"; }

# api NODE PATH [ARGUMENTS OF CURL...]
api() {
    curl --silent --max-time 5 --cacert "$PALISADE_CA" --header "authorization: Bearer $(cat "$PALISADE_TOKEN_FILE")" \
        --header 'content-type: application/json' "https://${ADDRESS[$1]}:7101$2" "${@:3}"
}

# set_up [a=HOST b=HOST c=HOST]: makes the machines, and the files of three secured nodes. Starts nothing.
set_up() {
    local node
    mount -t tmpfs run /run
    ip link set lo up
    ip link add switch type bridge
    ip address add 10.0.0.100/24 dev switch
    ip link set switch up
    for node in a b c; do
        ip netns add $node
        ip link add port-$node type veth peer name eth0 netns $node
        ip link set port-$node master switch up
        ip -n $node address add "${ADDRESS[$node]}/24" dev eth0
        ip -n $node link set eth0 up
        ip -n $node link set lo up
    done
    [[ $# -gt 0 ]] || set -- a=10.0.0.1 b=10.0.0.2 c=10.0.0.3
    palisaded setup --config-dir . --data-dir data "$@" >setup.log 2>&1
}

# start NODE [VARIABLE=VALUE...]
start() {
    (cd "palisade-cluster/$1" && exec ip netns exec "$1" env "${@:2}" palisaded serve --config palisaded.toml) \
        >>"$1.log" 2>&1 &
    echo $! >"$1.pid"
    disown
}

is_running() { kill -0 "$(cat "$1.pid")" 2>/dev/null; }
has_ended() { ! is_running "$1"; }
is_ready() { api "$1" /readyz --fail --output /dev/null; }
is_leader() { [[ $(api "$1" /metrics) == *$'\nraft_is_leader 1'* ]]; }

# stop NODE [SIGNAL]
stop() {
    kill "${2:--TERM}" "$(cat "$1.pid")"
    eventually "$1 has ended" has_ended "$1" >/dev/null
}

# ready NODE...
ready() {
    local node
    for node; do eventually "$node is ready" is_ready "$node" >/dev/null; done
}

# make_leader NODE
make_leader() { eventually "$1 leads" takes_over "$1" >/dev/null; }
takes_over() { is_leader "$1" || { quietly palisade members transfer "$1" && is_leader "$1"; }; }

# Starts Prometheus with the handbook's alerts. It scrapes every second, and an alert fires after one second instead of
# minutes. Call it when the nodes are ready.
start_prometheus() {
    palisade token add prometheus --role read --out prometheus.token >/dev/null 2>&1
    cp "$PALISADE_CA" .
    sed -E 's/^( *for:) .*/\1 1s/' "$REPOSITORY/lock-service/deploy/prometheus/alerts.yaml" >alerts.yaml
    sed 's/15s/1s/g' "$REPOSITORY/lock-service/deploy/prometheus/prometheus.yml" >prometheus.yml
    prometheus --config.file prometheus.yml --storage.tsdb.path prometheus --web.listen-address 127.0.0.1:9090 \
        2>prometheus.out &
    disown
}

# Starts three nodes, of which a leads, and Prometheus.
cluster() {
    set_up "$@"
    start a
    start b
    start c
    ready a b c
    make_leader a
    start_prometheus
}

# copy_disk NODE...: takes a snapshot of these machines' disks, all at the same moment.
copy_disk() {
    local node
    for node; do kill -STOP "$(cat "$node.pid")"; done
    for node; do cp -a "palisade-cluster/$node" "$node.disk"; done
    for node; do kill -CONT "$(cat "$node.pid")"; done
}

# roll_back NODE...: returns the disks of stopped nodes to their snapshots.
roll_back() {
    local node
    for node; do
        rm -r "palisade-cluster/$node"
        cp -a "$node.disk" "palisade-cluster/$node"
    done
}

# Whether a lock is granted and released within 3 s. Each call takes another lock, because an unanswered request may
# still get its lock.
grants() { timeout --signal KILL 3 palisade lock "night-$SRANDOM" -- true 2>/dev/null; }

# logs NODE WORDS
logs() { grep --quiet --fixed-strings -- "$2" "$1.log"; }

# status_says WORDS
status_says() { [[ $(palisade status 2>&1) == *"$1"* ]]; }

# Prints the alerts that fire, one in each line: the name, and then the node, state or topic that it is about.
firing() {
    curl --silent --fail http://127.0.0.1:9090/api/v1/alerts |
        jq --raw-output '.data.alerts[] | select(.state == "firing") | .labels | [.alertname, .peer, .state, .topic | values] | join(" ")'
}

# fires ALERT [WHAT IT IS ABOUT...]
fires() { [[ $(firing) == *"$*"* ]]; }

# verdict_is_shared NODE...: at each of these nodes, `status`, the console's data and the metrics have the same verdict,
# and exactly its alerts fire.
verdict_is_shared() { eventually "status, console, metrics and alerts agree at $*" have_one_verdict "$@"; }
have_one_verdict() {
    local node
    for node; do
        palisade status --json --endpoints "https://${ADDRESS[$node]}:7101" >"$node.status" 2>/dev/null
        api "$node" /v1/cluster >"$node.console"
        api "$node" /metrics >"$node.metrics"
    done
    firing >alerts.firing || return
    python3 "$REPOSITORY/tests/campaigns/operations/nights/compare_verdicts.py" "$@" 2>verdicts.log
}

# has_scraped NODE
has_scraped() {
    curl --silent http://127.0.0.1:9090/api/v1/query --data-urlencode "query=up{job='palisade',instance='${ADDRESS[$1]}:7101'} == 1" |
        jq --exit-status '.data.result[0]' >/dev/null
}

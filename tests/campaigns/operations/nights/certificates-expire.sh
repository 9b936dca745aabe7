# shellcheck shell=bash
# The certificates of all nodes expire on one day. Open connections go on, but a new leader could open none.
set_up
echo +0 >offset
for node in a b c; do
    start $node LD_PRELOAD="$(find /usr/lib -name libfaketimeMT.so.1)" FAKETIME_TIMESTAMP_FILE="$PWD/offset" \
        FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1
done
ready a b c
start_prometheus
within 10 "one node may fail" status_says "may fail 1 more node"
echo +20y >offset
blames_certificates() {
    local status
    status=$(palisade status)
    [[ $status != *"network  "* ]] || fail "status blames the network: $status"
    [[ $status == *"tls      "* && $status == *"may fail 0 more nodes"* ]]
}
within 30 "status names the certificates, and no node may fail" blames_certificates
verdict_is_shared a b c
if palisade members may-stop a >/dev/null; then fail "a node may stop"; fi

# shellcheck shell=bash
# The certificates of all nodes expire on one day. Open connections go on, but a new leader could open none.
set_up
echo +0 >offset
for node in a b c; do
    start $node LD_PRELOAD="$(find /usr/lib -name libfaketimeMT.so.1)" FAKETIME_TIMESTAMP_FILE="$PWD/offset" \
        FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1
done
ready a b c
within 10 "one node may fail" status_says "may fail 1 more node"
echo +20y >offset
within 20 "status names the certificates" status_says "tls      "
within 10 "no node may fail" status_says "may fail 0 more nodes"
# A node learns of each peer's certificate only at its next attempt to connect there.
blames_only_certificates() { status_says "tls      " && ! status_says "network  "; }
within 10 "status does not blame the network" blames_only_certificates
if palisade members may-stop a >/dev/null; then fail "a node may stop"; fi

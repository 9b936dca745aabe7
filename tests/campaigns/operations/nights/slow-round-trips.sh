# shellcheck shell=bash
# The round trips between the nodes take 500 ms, which works. Then they take 1.3 s, which needs a setting.
round_trip_ms() { echo "$1" >round-trip.new && mv round-trip.new round-trip; }
set_up
round_trip_ms 0
for node in a b c; do
    on $node python3 "$REPOSITORY/tests/campaigns/operations/nights/delay.py" "${ADDRESS[$node]}" 7201 7202 round-trip &
    disown
    start $node "PALISADE_LISTEN_PEER=${ADDRESS[$node]}:7202"
done
ready a b c
start_prometheus
round_trip_ms 500
# An idle leader depends on its heartbeats alone.
sleep 3
# An acquire, a renewal and a release each take several round trips.
timeout 20 palisade lock night -- true || fail "no lock is granted after an idle time"
within 10 "one node may fail" status_says "may fail 1 more node"
verdict_is_shared a b c
timeout 20 palisade members transfer >/dev/null || fail "the leadership cannot be transferred"
round_trip_ms 1300
within 15 "the log names the setting" logs a "Increase election_timeout_ms"
within 15 "status names the setting" status_says "increase election_timeout_ms"
eventually "an alert names the setting" fires PalisadeStatusWarning timing

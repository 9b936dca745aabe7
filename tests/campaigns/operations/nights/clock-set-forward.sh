# shellcheck shell=bash
# The leader's clock is set a day forward, as after a snapshot of its memory, or by mistake.
fencing_token() { api a /v1/acquire --data "{\"lock\": \"job-$SRANDOM\"}" | jq --exit-status .token; }
has_jumped() { (($(fencing_token) - first > 86000 * 2 ** 18)); }
set_up
echo +0 >offset
start a LD_PRELOAD="$(find /usr/lib -name libfaketimeMT.so.1)" FAKETIME_TIMESTAMP_FILE="$PWD/offset" \
    FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1
start b
start c
ready a b c
make_leader a
start_prometheus
eventually "Prometheus watches a node with the right time" has_scraped b
first=$(fencing_token)
echo +1d >offset
within 10 "the fencing tokens follow the clock" has_jumped
eventually "an alert says that they are ahead" fires PalisadeFencingTokensAhead
eventually "status blames the leader's clock" status_says "a is 24 hours ahead of most nodes"
verdict_is_shared a b c

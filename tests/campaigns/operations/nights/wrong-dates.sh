# shellcheck shell=bash
# A follower's date is wrong, and an access token is about to expire. Nothing has failed yet.
set_up
echo +0 >offset
start a
start b
start c LD_PRELOAD="$(find /usr/lib -name libfaketimeMT.so.1)" FAKETIME_TIMESTAMP_FILE="$PWD/offset" \
    FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1
ready a b c
make_leader a
start_prometheus
echo +100d >offset
eventually "status names the clock" status_says "c is 100 days ahead of most nodes"
verdict_is_shared a b c
echo -100d >offset
eventually "status names a clock that is behind" status_says "c is 100 days behind most nodes"
verdict_is_shared a b c
echo +0 >offset
eventually "the alert ends" not fires PalisadeStatusWarning
quietly palisade token add billing --expires 10m
eventually "an alert warns of the access token" fires PalisadeStatusWarning tokens
verdict_is_shared a b c

# shellcheck shell=bash
# A follower dies again and again, and is back each time before anybody misses it.
# shellcheck source=tests/campaigns/operations/nights/sicknesses.bash
. "$REPOSITORY/tests/campaigns/operations/nights/sicknesses.bash"
cluster
for _ in 1 2 3; do
    stop c -KILL
    start c
    ready c
done
eventually "an alert says so" fires PalisadeStatusWarning crashes
may_not_stop b || fail "b may be stopped"
make_leader b
eventually "the next leader knows it too" status_says "c keeps crashing"
verdict_is_shared a b c

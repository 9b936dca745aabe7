# shellcheck shell=bash
# The nodes know each other by name. The names stop resolving, and then the leader dies. Later, the name server hangs,
# and the next leader dies. Only this night sees its /etc/hosts and its name server.
names=$'10.0.0.1 a.locks.test\n10.0.0.2 b.locks.test\n10.0.0.3 c.locks.test'
echo "$names" >hosts
echo 'nameserver 10.0.0.100' >resolv.conf
mount --bind hosts /etc/hosts
mount --bind resolv.conf /etc/resolv.conf
cluster a=a.locks.test,10.0.0.1 b=b.locks.test,10.0.0.2 c=c.locks.test,10.0.0.3

# This client knows only names, and holds its lock through both failures.
PALISADE_ENDPOINTS=https://a.locks.test:7101,https://b.locks.test:7101,https://c.locks.test:7101 \
    palisade lock held -- sh -c 'touch holds; until [ -e enough ]; do sleep 0.2; done' 2>holder.log &
holder=$!
eventually "a client holds a lock" test -e holds

: >hosts
stop a -KILL
within 10 "names do not resolve and the leader is dead: locks are granted" grants
eventually "b logs that it uses an old address" logs b "does not resolve, so its last address is used"
verdict_is_shared b c
echo "$names" >hosts
eventually "b logs that names resolve again" logs b "resolves again"
start a
ready a
make_leader b

nft 'add table inet dns; add chain inet dns in { type filter hook input priority 0; }'
nft 'add rule inet dns in udp dport 53 counter drop'
: >hosts
began=$SECONDS
has_asked() { [[ $(nft list table inet dns) =~ packets\ ([0-9]+) ]] && queries=${BASH_REMATCH[1]} && ((queries > 0)); }
stop b -KILL
within 10 "the name server hangs and the leader is dead: locks are granted" grants
eventually "a logs that it uses an old address" logs a "does not resolve, so its last address is used"
has_asked || fail "nobody has asked the name server"
((queries < 100 * (SECONDS - began))) || fail "$queries queries in $((SECONDS - began)) s"
step "the name server got $queries queries in $((SECONDS - began)) s"

touch enough
wait $holder || fail "the client has lost its lock"
step "the client has kept its lock"

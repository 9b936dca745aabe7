# shellcheck shell=bash
# Nodes are stopped for maintenance, one too many. The logs tell the story, without an error.
cluster
stop a
within 10 "locks are granted" grants
eventually "an alert says that a node is lost" fires PalisadeNodeLost
verdict_is_shared b c
has_logged_an_election() { (($(grep --count "a leader was elected" b.log) > 1)); }
eventually "the election is logged" has_logged_an_election
stop b
eventually "the log says that the majority is lost" logs c "has no quorum"
eventually "an alert says so" fires PalisadeNoQuorum
eventually "status points to the recovery" status_says "The last node"
verdict_is_shared c
start b
eventually "the log says that it is back" logs c "has regained quorum"
# b answers heartbeats a moment before it has the newest entries.
eventually "a is removed" quietly palisade members remove a --yes
eventually "the log names a removed member" logs c '"a member was removed"'
for _ in 1 2 3; do curl --silent --cacert "$PALISADE_CA" --header 'authorization: Bearer wrong' https://10.0.0.3:7101/v1/locks; done >/dev/null
eventually "the log names who has sent a wrong access token" logs c '"source":"10.0.0.100"'
(($(grep --count "rejected a caller" c.log) == 1)) || fail "each refusal is logged"
stop b
stop c
! grep ERROR a.log b.log c.log || fail "a clean stop logs an error"
step "no node has logged an error"

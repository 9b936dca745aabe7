# shellcheck shell=bash
# The leader is stopped for maintenance, and does not come back.
cluster
stop a
within 10 "locks are granted" grants
eventually "an alert says that a node is lost" fires PalisadeNodeLost
! grep --quiet ERROR a.log b.log c.log || fail "a clean stop logs an error"
step "no node has logged an error"

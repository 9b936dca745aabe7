# shellcheck shell=bash
# Nobody reads the standard error of the leader, which logs much.
set_up
mkfifo a.log
exec 3<>a.log
start a PALISADE_LOG=debug
start b
start c
ready a b c
make_leader a
# `fail` prints the logs, and would wait for ever at a pipe.
mv a.log a.pipe
start_prometheus
eventually "an alert says that lines are dropped" fires PalisadeLogNotRead
stop b
within 10 "locks are granted" grants
verdict_is_shared a c
tells_of_the_gap() { timeout 1 cat <&3 >>a.log || true; logs a "log lines were dropped"; }
eventually "when the log is read again, it says that it has a gap" tells_of_the_gap
within 10 "the pipe is full again" not timeout 1 dd if=/dev/zero of=a.pipe bs=4096 count=1 status=none
kill "$(cat a.pid)"
within 20 "the node ends on SIGTERM" has_ended a

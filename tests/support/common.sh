# shellcheck shell=bash
# How all tests in shell fail, skip and wait. A script can replace `fail` and `step` after it has loaded this file.

step() { echo "  $1"; }

fail() {
    echo "FAILED: $1" >&2
    exit 1
}

# leave_out WHAT WHY: says that a check is left out. In CI and in campaigns, everything must run, so there it fails instead.
leave_out() {
    [[ ${CI:-} != true ]] || { echo "FAILED: $1 cannot run: $2" >&2; exit 1; }
    echo "SKIPPED  $1: $2"
}

# skip WHY: leaves out the rest of the script.
skip() {
    leave_out "${0##*/}" "$1"
    exit 0
}

# within SECONDS WHAT COMMAND...: repeats the command until it succeeds.
within() {
    local limit=$1 what=$2 end=$((SECONDS + $1))
    shift 2
    until "$@"; do
        ((SECONDS < end)) || fail "not within $limit s: $what"
        sleep 0.2
    done
    step "$what"
}

# eventually WHAT COMMAND...: only a test that has failed waits this long.
eventually() { within 60 "$@"; }

quietly() { "$@" >/dev/null 2>&1; }
not() { ! "$@"; }

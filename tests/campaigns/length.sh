# shellcheck shell=bash
# How the scripts of the campaigns read their numbers, and how CAMPAIGN_LENGTH shortens a list of tests.

refuse() {
    echo "campaigns: $1" >&2
    exit 2
}

# check_number VARIABLE LEAST MOST: the variable may also be empty.
check_number() {
    local value=${!1:-$2}
    [[ $value =~ ^(0|[1-9][0-9]{0,17})$ && $value -ge $2 && $value -le $3 ]] ||
        refuse "$1 must be a whole number from $2 to $3, not '$value'"
}

read_seconds() {  # VARIABLE DEFAULT
    local value=${!1:-$2} form='^(([0-9]{1,3})h[a-z]*)? ?(([0-9]{1,5})(m|min[a-z]*))? ?(([0-9]{1,6})s[a-z]*)?$'
    [[ $value == *[1-9]* && $value =~ $form ]] || refuse "$1 must be a duration such as 90s, 10m or 1h30m, not '$value'"
    echo $((10#0${BASH_REMATCH[2]} * 3600 + 10#0${BASH_REMATCH[4]} * 60 + 10#0${BASH_REMATCH[7]}))
}

check_harness_variables() {
    local name
    for name in JEPSEN_JOBS JEPSEN_SEEDS; do check_number $name 1 999999; done
    for name in JEPSEN_LONG_RUNS JEPSEN_LIMIT_S; do check_number $name 0 999999; done
    for name in JEPSEN_TIME JEPSEN_LONG_TIME; do read_seconds $name 1s >/dev/null; done
}

# From this length on, no test is left out. A script that is started by hand has this length.
FULL_LENGTH=5
check_number CAMPAIGN_LENGTH 1 100
length=${CAMPAIGN_LENGTH:-$FULL_LENGTH}
is_full_length() { ((length >= FULL_LENGTH)); }

# shuffle SEED WORD...: prints a word on each line, in the same order on every machine.
shuffle() {
    local word
    for word in "${@:2}"; do echo "$(md5sum <<<"$1 $word") $word"; done | LC_ALL=C sort | awk '{ print $NF }'
}

# sample SEED WORD...: prints a fifth of the words for each unit of the length, and at least one.
sample() {
    local count=$((($# - 1) * length / FULL_LENGTH))
    shuffle "$@" | sed -n "1,$((count > 0 ? count : 1))p"
}

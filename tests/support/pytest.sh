# shellcheck shell=bash
# shellcheck source=tests/support/common.sh
. "$(dirname "${BASH_SOURCE[0]}")/common.sh"

# Prints the path of a Python that has pytest and its plugins. Needs PyPI once.
pytest_python() {
    local support requirements
    support=$(dirname "${BASH_SOURCE[0]}")
    mapfile -t requirements <"$support/requirements.txt"
    "$support/../../scripts/python-client-env" python3 "${requirements[@]}"
}

# exec_pytest PROGRAMS PYTEST-ARGUMENT...: runs pytest at the repository's root, in namespaces that end with it. Needs root.
exec_pytest() {
    local programs python isolated=(unshare --net --mount --pid --fork --kill-child --mount-proc)
    programs=$("$(dirname "${BASH_SOURCE[0]}")/current-programs" "$1")
    cd "$(dirname "${BASH_SOURCE[0]}")/../.." || exit
    quietly "${isolated[@]}" true || skip "it needs root and namespaces"
    python=$(pytest_python)

    export PATH=$programs:$PATH:/usr/sbin PALISADED=$programs/palisaded
    export PYTHONPATH=$PWD/tests/support:$PWD/tests/alerts:$PWD/lock-service/client-python/tests
    export PYTHONDONTWRITEBYTECODE=1 INSIDE_NAMESPACES=yes no_proxy='*'
    # The shell stays as the first process, to reap orphans. libfaketime names files in /dev/shm after process ids, which repeat in
    # each namespace, and fails if an earlier run has left such a file.
    # shellcheck disable=SC2016 # for the inner shell
    exec "${isolated[@]}" bash -ec 'ip link set lo up; mount -t tmpfs tmpfs /dev/shm; "$@"; exit' bash "$python" -m pytest -q -p no:cacheprovider "${@:2}"
}

# shellcheck shell=bash
# Empty systems in namespaces. Loads tests/support/common.sh.

# shellcheck source=tests/support/common.sh
. "$(dirname "${BASH_SOURCE[0]}")/../support/common.sh"

needs_machines() {
    [[ $(id -u) -eq 0 ]] || skip "it takes root"
    command -v mmdebstrap >/dev/null || skip "mmdebstrap is not installed"
    quietly unshare --mount --pid --net --uts --ipc --cgroup --fork true || skip "namespaces are not allowed here"
}

# dependencies_of DEB: prints the packages that it needs, with commas.
dependencies_of() { dpkg-deb --field "$1" Depends | sed 's/ ([^)]*)//g; s/ //g'; }

# empty_system PACKAGE,PACKAGE... [CODENAME]: prints the path of an archive of a system that has only these packages. By default it
# is of this machine's distribution. It stays in ~/.cache, because making it takes a minute.
empty_system() {
    local cache=${XDG_CACHE_HOME:-$HOME/.cache}/palisade-systems distribution archive
    # shellcheck source=/dev/null
    distribution=${2:-$(. /etc/os-release && echo "$VERSION_CODENAME")}
    archive=$cache/$distribution-$(sha256sum <<<"$1" | cut -c1-12).tar
    if [[ ! -f $archive ]]; then
        mkdir -p "$cache"
        mmdebstrap --quiet --variant=minbase --format=tar --include="$1" "$distribution" "$archive.$$" >&2 || return
        mv "$archive.$$" "$archive"
    fi
    echo "$archive"
}

# mount_system ROOT: gives the system in ROOT its /proc, /sys, /run and /dev. Call it in new namespaces for mounts and processes.
mount_system() {
    local root=$1 name
    mount --rbind "$root" "$root"
    mount -t proc proc "$root/proc"
    mount -t sysfs -o ro sysfs "$root/sys"
    for name in run dev; do mount -t tmpfs -o mode=755 "$name" "$root/$name"; done
    for name in null zero full random urandom tty; do
        touch "$root/dev/$name"
        mount --bind "/dev/$name" "$root/dev/$name"
    done
    mkdir "$root/dev/pts"
    mkdir --mode=1777 "$root/dev/shm"
    mount -t devpts -o newinstance,ptmxmode=0666 pts "$root/dev/pts"
    ln -s pts/ptmx "$root/dev/ptmx"
    ln -s /proc/self/fd "$root/dev/fd"
    ln -s fd/0 "$root/dev/stdin"
    ln -s fd/1 "$root/dev/stdout"
    ln -s fd/2 "$root/dev/stderr"
}

# enter_system ROOT COMMAND...: replaces this shell by the command, which sees only ROOT and has an empty environment.
enter_system() {
    cd "$1" || exit
    mkdir -p outside
    pivot_root . outside
    exec /usr/bin/env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin /bin/sh -c 'umount -l /outside && exec "$@"' sh "${@:2}"
}

become_systemd() {  # ROOT
    ip link set lo up
    mount_system "$1"
    if [[ -d /sys/fs/cgroup/systemd ]]; then
        mount -t tmpfs -o mode=755 cgroups "$1/sys/fs/cgroup"
        mkdir "$1/sys/fs/cgroup/systemd"
        mount -t cgroup -o none,name=systemd,xattr cgroup "$1/sys/fs/cgroup/systemd"
    else
        mount -t cgroup2 cgroup "$1/sys/fs/cgroup"
    fi
    mount -t tmpfs tmp "$1/tmp"
    enter_system "$1" env container=test /lib/systemd/systemd </dev/null >/dev/null 2>&1
}

# boot_with_package DEB: boots a system with systemd and cron, in a network of its own, and installs the package. The machine ends
# with the script. `on_machine COMMAND...` runs a command there, as root. `$folder` is for the script's own files.
boot_with_package() {
    local archive
    needs_machines
    archive=$(empty_system "$(dependencies_of "$1"),systemd-sysv,iproute2,iputils-arping,cron,libfaketime")
    group=/sys/fs/cgroup$([[ ! -d /sys/fs/cgroup/systemd ]] || echo /systemd)/palisade-test-$$
    mkdir "$group" 2>/dev/null || skip "cgroups are not allowed here"
    folder=$(mktemp -d)
    trap end_machine EXIT
    mkdir "$folder/root"
    tar -C "$folder/root" -xf "$archive"
    cp "$1" "$folder/root/palisade.deb"
    # A test starts cron when it has set its clock.
    rm "$folder/root/etc/systemd/system/multi-user.target.wants/cron.service"
    # systemd takes over the cgroup in which it starts, so start it in a new cgroup.
    (
        echo $BASHPID >"$group/cgroup.procs"
        # shellcheck disable=SC2016 # for the inner shell
        exec unshare --mount --pid --net --uts --ipc --cgroup --fork --kill-child \
            bash -ec '. "$0"; become_systemd "$1"' "${BASH_SOURCE[0]}" "$folder/root"
    ) &
    booted=$!
    until init=$(pgrep -P "$booted" -x systemd); do
        kill -0 "$booted" 2>/dev/null || skip "systemd does not boot here"
        sleep 0.2
    done
    eventually "systemd has booted" has_booted
    on_machine dpkg --install /palisade.deb >"$folder/log" 2>&1 || { cat "$folder/log"; fail "dpkg --install"; }
}
on_machine() { nsenter --target "$init" --mount --pid --net --uts --ipc --cgroup env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"; }
has_booted() { on_machine systemctl is-system-running 2>/dev/null | grep -Eq 'running|degraded'; }
end_machine() {
    { kill -KILL "${booted:-}"; wait "${booted:-}"; } 2>/dev/null || true
    rm -rf "$folder"
    find "$group" -depth -type d -exec rmdir {} + || true
}

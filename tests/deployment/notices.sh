# shellcheck shell=bash
# Compares licence notices with the programs that they come with. Needs tests/support/common.sh.

check_texts() {  # FILE TEXT...
    local text
    for text in "${@:2}"; do grep --quiet --fixed-strings "$text" "$1" || fail "$1 lacks: $text"; done
}

check_own_licence() { check_texts "$1" 'The Palisade authors' 'Permission is hereby granted' 'Grant of Patent License'; }  # FILE

# This does not ask cargo, as scripts/notices does: a program has the paths of most of its crates, for the messages of panics.
check_rust_notices() {  # FILE PROGRAM...
    local crates crate
    crates=$(strings "${@:2}" | grep --only-matching --perl-regexp '/registry/src/[^/]+/\K[\w-]+-\d+\.[^/]+(?=/)' | sort --unique) ||
        fail "${*:2} name no crate"
    for crate in $crates; do
        check_texts "$1" "/crates/$(sed --regexp-extended 's|-([0-9]+\.)|/\1|' <<<"$crate")"
    done
    check_own_licence "$1"
    check_texts "$1" 'Tokio Contributors' 'the fiat-crypto authors' 'Copyright notices for The Rust Standard Library'
}

check_package_notices() {  # FOLDER, which has `bin` and `share`
    local file=$1/share/doc/palisade/copyright
    check_rust_notices "$file" "$1"/bin/palisade{,d}
    check_texts "$file" 'Mozilla Public License Version 2.0' 'The LevelDB Authors' 'Julian R Seward' 'Jean-loup Gailly' \
        lib{rocksdb,snappy,lz4,zstd}'.a of'
}

check_static_notices() {  # FOLDER, which has `palisade` and `licenses`
    check_rust_notices "$1/licenses/copyright" "$1/palisade"
    check_texts "$1/licenses/copyright" 'libc.a of glibc' 'GNU LESSER GENERAL PUBLIC LICENSE' 'GCC RUNTIME LIBRARY EXCEPTION'
    check_texts "$1/licenses/NOTICE" 'apt-get source glibc='
}

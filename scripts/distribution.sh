# shellcheck shell=bash disable=SC2034
# What the programs that we ship take from this Debian or Ubuntu.

# The distribution's compiler builds and links them, even if PATH has a newer one. So they need no newer runtime than the
# distribution has, and scripts/notices finds the licence and the source of each library in its package.
export CC=/usr/bin/gcc CXX=/usr/bin/g++

# The libraries that scripts/build-dist links into `palisaded`, and whose notices scripts/package includes.
static_libraries=(rocksdb snappy lz4 zstd bz2 z)

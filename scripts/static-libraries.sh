# shellcheck shell=bash disable=SC2034
# The system's libraries that scripts/build-dist links into `palisaded`, and whose notices scripts/package includes.
static_libraries=(rocksdb snappy lz4 zstd bz2 z)

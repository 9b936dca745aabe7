# shellcheck shell=bash
# Faulty memory has changed a lock's owner before a snapshot was written, so the file's checksum is right.
has_snapshot() { compgen -G 'palisade-cluster/c/data/snapshots/*.snapshot' >/dev/null; }
cluster
api c /v1/acquire --fail --output /dev/null --data '{"lock": "job", "owner": "alice", "ttl_ms": 600000}'
api c /v1/cluster/snapshot --fail --output /dev/null --data '{}'
eventually "c has written a snapshot" has_snapshot
stop c
python3 - palisade-cluster/c/data/snapshots/*.snapshot <<'END'
import pathlib, sys, zlib
file = pathlib.Path(sys.argv[1])
data = file.read_bytes()[:-4].replace(b"alice", b"alicd")
file.write_bytes(data + zlib.crc32(data).to_bytes(4, "little"))
END
start c
is_found() { quietly palisade members compare || has_ended c; has_ended c; }
eventually "a comparison stops c" is_found
logs c "its state at log index" || fail "its log does not say why"
within 10 "locks are granted" grants
eventually "status names the cause" status_says "has diverged"
eventually "an alert fires" fires PalisadeNodeDiverged
verdict_is_shared a b

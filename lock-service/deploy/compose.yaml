# Three nodes on one machine, for development. From the repository's root:
#   docker compose --file lock-service/deploy/compose.yaml up --build --detach --wait
# Then `palisade` works without options, and the console is at http://127.0.0.1:7101/.
#
# The nodes use neither certificates nor access tokens, so only this machine can reach them. For nodes on several machines, see
# docs/operating/cluster.md.
name: palisade

x-node: &node
  image: palisade:0.8.0
  pull_policy: never
  restart: on-failure
  stop_grace_period: 30s
  healthcheck:
    test: palisade status --endpoints http://127.0.0.1:7101
    start_period: 30s

x-settings: &settings
  PALISADE_INITIAL_PEERS: a:7201,b:7201,c:7201
  # After `down --volumes`, the nodes begin a new cluster. In production, that could grant locks that are still held.
  PALISADE_BOOTSTRAP_UNTIL: "9999-12-30"
  PALISADE_LISTEN_HTTP: 0.0.0.0:7101
  PALISADE_LISTEN_PEER: 0.0.0.0:7201
  PALISADE_INSECURE: "true"

services:
  a:
    <<: *node
    # The other nodes use this image too. Compose can fail if several services build one tag.
    build: {context: ../.., dockerfile: lock-service/deploy/Dockerfile}
    ports: ["127.0.0.1:7101:7101"]
    environment: {<<: *settings, PALISADE_NAME: a, PALISADE_ADVERTISE_PEER: "a:7201", PALISADE_ADVERTISE_HTTP: "127.0.0.1:7101"}
    volumes: ["data-a:/var/lib/palisade"]
  b:
    <<: *node
    ports: ["127.0.0.1:7102:7101"]
    environment: {<<: *settings, PALISADE_NAME: b, PALISADE_ADVERTISE_PEER: "b:7201", PALISADE_ADVERTISE_HTTP: "127.0.0.1:7102"}
    volumes: ["data-b:/var/lib/palisade"]
  c:
    <<: *node
    ports: ["127.0.0.1:7103:7101"]
    environment: {<<: *settings, PALISADE_NAME: c, PALISADE_ADVERTISE_PEER: "c:7201", PALISADE_ADVERTISE_HTTP: "127.0.0.1:7103"}
    volumes: ["data-c:/var/lib/palisade"]

volumes: {data-a: , data-b: , data-c: }

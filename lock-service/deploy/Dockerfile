# syntax=docker/dockerfile:1
# From the repository's root:
#   docker build -f lock-service/deploy/Dockerfile --build-arg PALISADE_COMMIT=$(git rev-parse --short=12 HEAD) -t palisade:0.8.0 .
# With `--target cli -t palisade-cli:0.8.0` instead of this tag, the image has only a static `palisade`.

FROM rust:1.100-bookworm AS build-cli
# For the licence notices.
# hadolint ignore=DL3008
RUN apt-get update && apt-get install -y --no-install-recommends python3 && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
ARG PALISADE_COMMIT
RUN scripts/build-static target

FROM scratch AS cli
COPY --from=build-cli /src/target/static-dist/ /
# For a cluster whose certificates come from a public CA.
COPY --from=build-cli /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build-cli /usr/share/doc/ca-certificates/copyright /licenses/ca-certificates-copyright
USER 65532:65532
ENTRYPOINT ["/palisade"]

FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
ARG PALISADE_COMMIT
RUN make package

# The last stage is the default.
FROM debian:bookworm-slim
# The number lets Kubernetes see that the user is not root. The package would choose one itself. No
# versions are pinned: the distribution keeps only its newest. The CA certificates are for clients of HTTPS.
# hadolint ignore=DL3008
RUN --mount=from=build,source=/src/target/dist/palisade.deb,target=/tmp/palisade.deb \
    groupadd --system --gid 65532 palisade \
    && useradd --system --uid 65532 --gid 65532 --home-dir /var/lib/palisade palisade \
    && apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates /tmp/palisade.deb \
    && rm -rf /var/lib/apt/lists/*
USER 65532:65532
ENV PALISADE_DATA_DIR=/var/lib/palisade
VOLUME /var/lib/palisade
EXPOSE 7101 7201
ENTRYPOINT ["palisaded"]
CMD ["serve"]

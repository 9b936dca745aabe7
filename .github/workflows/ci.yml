# actionlint checks this file, but it has not run on GitHub yet.
name: CI
on:
  push: {branches: [main]}
  pull_request:
permissions: {contents: read}

jobs:
  test:
    runs-on: ubuntu-latest
    # The tests need Debian 12, and make namespaces and cgroups.
    container: {image: "rust:1.100-bookworm", options: --privileged --init}
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-python@v6
        with: {python-version: "3.15"}
      - uses: actions/setup-go@v6
        with: {go-version: "1.27"}
      - uses: actions/setup-node@v6
        with: {node-version: 26}
      - uses: actions/setup-java@v5
        with: {distribution: temurin, java-version: 25}
      - uses: stCarolas/setup-maven@v5
        with: {maven-version: 3.10.3}
      - name: GCC 16, with Debian's headers and libraries
        run: |
          micromamba create --yes --prefix /opt/compiler --channel conda-forge gxx_impl_linux-64=16
          # This file would make each program load the compiler's runtime instead of Debian's.
          rm /opt/compiler/lib/gcc/*/*/specs
          for name in cc c++ gcc g++; do
            printf '#!/bin/sh\nexec /opt/compiler/bin/x86_64-conda-linux-gnu-%s --sysroot=/ "$@"\n' $name >/usr/local/bin/$name
            chmod +x /usr/local/bin/$name
          done
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt
      - run: make book
      - run: .ci/run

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
    container: {image: "rust:1.95-bookworm", options: --privileged --init}
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt
      - run: make book
      - run: .ci/run

# `make run` and `make test` are all that a new machine needs. Everything is built in one profile
# (release), tests included, so that all compiles once. CARGO_TARGET_DIR is honoured.

NODES ?= 3
DATA ?= ./palisade-data
# Of `make soak`, and of each target of `make fuzz`.
SECONDS ?= 600
SEED ?=
# Of `make test-upgrade`.
FROM ?=
# Of `make release`: a folder of programs, to try it without compiling.
PROGRAMS ?=
CUTS ?= 2000
SIMULATIONS ?= 200
# Of `make find-bugs`: only this bug.
BUG ?=

# rustup installs cargo there, and a shell that was open before does not know yet.
export PATH := $(PATH):$(HOME)/.cargo/bin

# Where cargo puts what it builds; asked only when a recipe needs it.
target_dir = $(shell cargo metadata --format-version 1 --no-deps --locked \
    | sed -n 's/.*"target_directory":"\([^"]*\)".*/\1/p')

.PHONY: help
help:
	@echo 'make run     build, and start a cluster of $(NODES) nodes on this machine, in $(DATA)'
	@echo 'make test    build, and run every test'
	@echo 'make test-clients  tests the clients of all languages, which it installs'
	@echo 'make test-library  packages raft-core, and runs programs for its released builds in a new project'
	@echo 'make package a .deb for Debian 12, Ubuntu 22.04 and newer ones; make package-test also installs it somewhere empty'
	@echo 'make release what one would publish, from a checkout without changes, in a folder; nothing is uploaded'
	@echo 'make check   formatting, lints, licences: what changes nothing and must be clean'
	@echo 'make soak    faults for $(SECONDS) s, $(CUTS) power cuts of a log, $(SIMULATIONS) simulations; SEED=N repeats'
	@echo 'make simulate  whole nodes and their clients on virtual time, with $(SIMULATIONS) seeds; SEED=N is the first'
	@echo 'make find-bugs  puts bugs of earlier builds back, and lets the simulation search for each; BUG=NAME for one'
	@echo 'make bench-peers     compares Palisade with etcd on this machine, and writes docs/performance.md'
	@echo 'make jepsen  the long matrix of the harness: hours of real clusters under real faults'
	@echo 'make find-old-bugs   shows that the harness finds the bugs of a released build, and none in this one'
	@echo 'make attack  what attackers can do to a cluster on this machine, with a healthy client beside each; a table'
	@echo 'make fuzz    searches for input that breaks a parser, $(SECONDS) s for each; SECONDS=N sets the time'
	@echo 'make stored-data    adds data of this commit to those that later builds must open'
	@echo 'make test-upgrade FROM=COMMIT  upgrades a cluster under load, from that commit to this one'
	@echo 'make interfaces      adds new commands, fields, functions and so on to the lists of what must not go away'
	@echo 'make fix     repair what formatter and linter can'
	@echo 'make set-up  install what building needs (done by run, test and check)'

.PHONY: set-up set-up-tests set-up-package set-up-bench
set-up:
	@scripts/set-up
set-up-package:
	@scripts/set-up package
set-up-bench:
	@scripts/set-up bench
set-up-tests:
	@scripts/set-up test

.PHONY: run
run: set-up
	cargo build --release --locked --package lock-service --package palisade-cli
	exec '$(target_dir)/release/palisaded' dev --nodes $(NODES) --data '$(DATA)'

.PHONY: package package-test
package: set-up-package
	scripts/build-dist '$(target_dir)'
	scripts/package '$(target_dir)/dist'
package-test: package
	tests/deployment/test-package '$(target_dir)/dist'

.PHONY: release
release: set-up-package
	scripts/release '$(target_dir)' $(PROGRAMS)

# Built first: the tests start programs and examples, which `cargo test` of one package does not build for another.
# Tests of whole clusters mostly wait, so there are twice as many threads as CPUs.
.PHONY: test
test: set-up-tests
	cargo build --release --workspace --bins --examples --locked
	RUST_TEST_THREADS=$$((2 * $$(nproc))) cargo test --release --workspace --locked --no-fail-fast
	'$(target_dir)/release/examples/counter'
	tests/clients/test-clients installed '$(target_dir)/release'
	tests/console/test-console '$(target_dir)/release'
	tests/compatibility/check-interfaces '$(target_dir)/release'

.PHONY: interfaces
interfaces: set-up
	cargo build --release --workspace --bins --locked
	tests/compatibility/check-interfaces '$(target_dir)/release' --write

# The clients of all languages, each by itself and against each other. Installs the languages.
.PHONY: test-clients
test-clients:
	@scripts/set-up clients
	cargo build --release --workspace --bins --examples --locked
	tests/clients/test-clients all '$(target_dir)/release'

.PHONY: test-library
test-library: set-up
	tests/compatibility/test-library '$(target_dir)'

# Quickest to fail first.
.PHONY: check
check: set-up
	cargo fmt --all --check
	@cargo deny --version >/dev/null 2>&1 || \
	    { echo 'cargo-deny is missing: cargo install cargo-deny --locked' >&2; exit 1; }
	cargo deny --locked check --hide-inclusion-graph bans licenses sources
	cargo clippy --release --workspace --all-targets --locked -- -D warnings
	RUSTDOCFLAGS='-D warnings' cargo doc --release --workspace --lib --no-deps --locked --quiet

.PHONY: soak
soak: set-up-tests
	cargo build --release --workspace --bins --locked
	PALISADE_SIMULATION_SEEDS=$(SIMULATIONS) $(if $(SEED),PALISADE_SIMULATION_SEED=$(SEED)) \
	    cargo test --release --locked --workspace --test simulation -- --nocapture
	PALISADE_CUTS=$(CUTS) $(if $(SEED),PALISADE_TEST_SEED=$(SEED)) \
	    cargo test --release --locked --workspace --lib power_cuts -- --nocapture
	'$(target_dir)/release/palisade-jepsen' run --workload mixed --nemesis all --nodes 5 \
	    --time $(SECONDS)s $(if $(SEED),--seed $(SEED))

.PHONY: simulate
simulate: set-up-tests
	PALISADE_SIMULATION_SEEDS=$(SIMULATIONS) $(if $(SEED),PALISADE_SIMULATION_SEED=$(SEED)) \
	    cargo test --release --locked --workspace --lib simulation::tests::service_keeps -- --nocapture

# Each search uses all cores, so they run one after the other.
.PHONY: find-bugs
find-bugs: set-up-tests
	PALISADE_SIMULATION_FAULTS=any $(if $(SEED),PALISADE_SIMULATION_SEED=$(SEED)) \
	    cargo test --release --locked --workspace --lib simulation::tests::search_finds_the_$(subst -,_,$(BUG)) -- \
	    --nocapture --test-threads 1

# Its nodes need a disk, which /tmp may not be.
.PHONY: bench-peers
bench-peers: set-up-bench
	scripts/build-dist '$(target_dir)'
	cargo build --release --locked --package tests --example bench
	mkdir -p '$(target_dir)/tmp'
	PALISADE_BIN_DIR='$(target_dir)/dist' TMPDIR='$(target_dir)/tmp' '$(target_dir)/release/examples/bench' peers

# Fails if a lease is lost or a leader deposed.
.PHONY: attack
attack: set-up-tests
	cargo build --release --workspace --bins --examples --locked
	'$(target_dir)/release/examples/attack'

.PHONY: fuzz
fuzz:
	@scripts/set-up fuzz
	tests/fuzz/run $(SECONDS)

.PHONY: test-upgrade
test-upgrade: set-up-tests
	@test -n '$(FROM)' || { echo 'name the build to upgrade from: make test-upgrade FROM=COMMIT' >&2; exit 2; }
	cargo build --release --workspace --bins --examples --locked
	tests/compatibility/test-upgrade '$(FROM)'

# For a commit that is released.
.PHONY: stored-data
stored-data: set-up-tests
	cargo build --release --locked --package lock-service --package palisade-cli
	PATH="$(target_dir)/release:$$PATH" tests/compatibility/stored-data make "tests/compatibility/stored/$$(git rev-parse --short HEAD).tar.gz"

# Hours: every workload under every group of faults, and everything together. Prints a table.
.PHONY: jepsen
jepsen: set-up-tests
	cargo build --release --workspace --bins --locked
	JEPSEN_BIN='$(target_dir)/release' tests/campaigns/jepsen

# Builds the released commit first. SEED=N repeats.
.PHONY: find-old-bugs
find-old-bugs: set-up-tests
	cargo build --release --workspace --bins --locked
	JEPSEN_BIN='$(target_dir)/release' $(if $(SEED),JEPSEN_SEED=$(SEED)) tests/campaigns/find-old-bugs

.PHONY: fix
fix: set-up
	cargo clippy --release --workspace --all-targets --fix --allow-dirty --allow-staged
	cargo fmt --all

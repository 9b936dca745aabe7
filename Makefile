# `make run` and `make test` are all that a new machine needs. Everything is built in the profile `release`, tests
# included. CARGO_TARGET_DIR is honoured.

NODES ?= 3
DATA ?= ./palisade-data
# Of `make soak`, and of each target of `make fuzz`.
SECONDS ?= 600
SEED ?=
# Of `make test-upgrade`.
FROM ?=
# Of `make release` and `make bench-peers`: a folder of programs, instead of compiling those of the package.
PROGRAMS ?=
CUTS ?= 2000
SIMULATIONS ?= 200
# Of `make find-bugs`: only this bug.
BUG ?=

# rustup installs cargo there, and a shell that was open before does not know yet.
export PATH := $(PATH):$(HOME)/.cargo/bin
# scripts/set-up installs there what Debian does not have.
tools := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/palisade-tools
export PATH := $(PATH):$(tools)/bin
# Of `make bench-peers`.
ETCD ?= $(tools)/etcd/usr/bin/etcd

# Where cargo puts what it builds; asked only when a recipe needs it.
target_dir = $(shell cargo metadata --format-version 1 --no-deps --locked \
    | sed -n 's/.*"target_directory":"\([^"]*\)".*/\1/p')

.PHONY: help
help:
	@echo 'Build and run:'
	@echo '  make run              start a cluster of $(NODES) nodes on this machine, in $(DATA)'
	@echo '  make package          a .deb for Debian 12, Ubuntu 22.04 and newer systems'
	@echo '  make release          what one would publish, from a checkout without changes; nothing is uploaded'
	@echo '  make set-up           install what building needs; the other targets do this themselves'
	@echo 'Check (tests/README.md lists the folders, and .ci/run what a change must pass):'
	@echo '  make check            formatting, versions, lints and licences; make fix repairs what it can'
	@echo '  make lint             ruff and shellcheck, for scripts'
	@echo '  make test             the Rust tests, the installed clients, the console and the interfaces'
	@echo '  make test-clients     the clients of all languages, which it installs'
	@echo '  make test-library     raft-core as a package, and programs for its released builds'
	@echo '  make test-protocols   lock libraries for Redis, and generated requests for the HTTP API'
	@echo '  make test-redis-programs  Laravel and Gitea on the Redis port, which it installs'
	@echo '  make test-operations  recovery from emergencies, and sick clusters'
	@echo '  make test-deployment  the chart, the manifests, the package, its unit, and the set-up script'
	@echo '  make package-test     only the package: installs it in an empty system'
	@echo '  make test-kubernetes  a real Kubernetes on this machine; needs root'
	@echo '  make test-upgrade     upgrades a cluster under load, from FROM=COMMIT to this build'
	@echo '  make test-speed       counts the instructions of a lock cycle'
	@echo 'Long campaigns and benchmarks (SEED=N repeats a run):'
	@echo '  make soak             faults for $(SECONDS) s, $(CUTS) power cuts of a log, $(SIMULATIONS) simulations'
	@echo '  make simulate         whole nodes and their clients on virtual time, with $(SIMULATIONS) seeds'
	@echo '  make find-bugs        lets the simulation search for bugs of earlier builds; BUG=NAME for one'
	@echo '  make jepsen           hours of real clusters under real faults'
	@echo '  make find-old-bugs    shows that the harness finds the bugs of a released build, and none in this one'
	@echo '  make fuzz             searches for input that breaks one of our parsers, $(SECONDS) s for each'
	@echo '  make attack           what attackers can do to a cluster on this machine, beside a healthy client'
	@echo '  make bench-peers      compares Palisade with etcd on this machine, and writes docs/performance.md'
	@echo 'Record what must keep working:'
	@echo '  make interfaces       adds new commands, fields and functions to the lists'
	@echo '  make stored-data      adds data of this commit to those that later builds must open'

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

.PHONY: programs test-protocols test-redis-programs test-operations test-speed test-deployment test-kubernetes lint
programs: set-up-tests
	cargo build --release --workspace --bins --examples --locked

test-protocols: programs
	@scripts/set-up clients
	tests/openapi/schemathesis '$(target_dir)/release/palisaded'
	tests/redis-clients/test-redis-clients '$(target_dir)/release/palisaded' -q

test-redis-programs: programs
	@scripts/set-up redis-programs
	tests/redis-clients/test-redis-clients '$(target_dir)/release/palisaded' -q large_programs.py

test-operations: programs
	tests/operations/rehearse-recovery '$(target_dir)/release'
	tests/operations/rehearse-sickness '$(target_dir)/release'

test-speed: programs
	tests/speed/count-instructions '$(target_dir)/release/palisaded'

test-deployment: programs set-up-package
	@scripts/set-up deploy
	tests/deployment/test-set-up
	tests/deployment/check-deploy
	scripts/package '$(target_dir)/release'
	tests/deployment/test-package '$(target_dir)/release'
	tests/deployment/test-service '$(target_dir)/release'

test-kubernetes: programs set-up-package
	@scripts/set-up kubernetes
	scripts/package '$(target_dir)/release'
	tests/deployment/test-kubernetes '$(target_dir)/release'

lint: set-up-tests
	scripts/lint

# Quickest to fail first.
.PHONY: check
check: set-up
	cargo fmt --all --check
	scripts/version --check
	@cargo deny --version >/dev/null 2>&1 || \
	    { echo 'cargo-deny is missing: cargo install cargo-deny --locked' >&2; exit 1; }
	cargo deny --locked check --hide-inclusion-graph bans licenses sources
	cargo clippy --release --workspace --all-targets --locked -- -D warnings
	RUSTDOCFLAGS='-D warnings' cargo doc --release --workspace --lib --no-deps --locked --quiet \
	    --features raft-core/simulation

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
	$(if $(PROGRAMS),,scripts/build-dist '$(target_dir)')
	cargo build --release --locked --workspace --example bench
	mkdir -p '$(target_dir)/tmp'
	PALISADE_BIN_DIR='$(or $(abspath $(PROGRAMS)),$(target_dir)/dist)' TMPDIR='$(target_dir)/tmp' \
	    '$(target_dir)/release/examples/bench' peers --etcd '$(ETCD)'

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

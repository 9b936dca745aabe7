# `make run` and `make test` are all that a new machine needs. All targets but the package share one build, in target/release.
# CARGO_TARGET_DIR is honoured.

NODES ?= 3
DATA ?= ./palisade-data
# Of `make campaigns` and `make release`: only these parts, and the seed to repeat.
PARTS ?=
SEED ?=
# Of `make release` and the benchmarks: a directory of binaries to use instead of compiling them.
PROGRAMS ?=
# Of the benchmarks: see `tests/benchmarks/peers/run --help` and `tests/benchmarks/fleet/run --help`.
OPTIONS ?=

# rustup installs cargo there, and a shell that was open before does not know yet.
export PATH := $(PATH):$(HOME)/.cargo/bin
# scripts/set-up installs there what Debian does not have.
tools := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/palisade-tools
export PATH := $(tools)/bin:$(PATH)

# Where cargo puts what it builds; asked only when a recipe needs it.
target_dir = $(shell cargo metadata --format-version 1 --no-deps --locked \
    | sed -n 's/.*"target_directory":"\([^"]*\)".*/\1/p')
seed = $(if $(SEED),PALISADE_SEED='$(SEED)')
programs_dir = $(target_dir)/release
# Cargo derives the features of dependencies from the selected packages. So every build selects the whole workspace, and no crate is
# compiled twice.
cargo_options = --release --workspace --locked
cargo_build = cargo build $(cargo_options)
client_interfaces = python go java typescript

.PHONY: help
help:
	@echo 'Build and run:'
	@echo '  make run              start a cluster of $(NODES) nodes on this machine, in $(DATA)'
	@echo '  make build            palisaded and palisade, in target/release'
	@echo '  make tester           the tester palisade-jepsen, in target/release'
	@echo '  make package          a .deb with optimised binaries, for this system and newer ones'
	@echo '  make release          runs the campaigns, and writes what one would publish; nothing is uploaded'
	@echo '  make book             the handbook as HTML, in target/book'
	@echo '  make set-up           install what building needs; the other targets do this themselves'
	@echo 'What a change must pass (.ci/run runs all of these):'
	@echo '  make check            formatting, versions, lints, licences and the interfaces of the Rust libraries; make fix repairs what it can'
	@echo '  make test             the three products with real processes, the scripts of the simulation, the console and the handbook'
	@echo '  make test-internals   unit tests, examples in comments, and the long simulations with a few seeds'
	@echo '  make test-clients     the clients for Python, Go, TypeScript and Java'
	@echo '  make test-protocols   generated HTTP requests, Redis commands, Lua scripts and cron schedules; an issuer of tokens'
	@echo '  make test-deployment  the chart, the manifests, leader election, the alerts, the files for proxies, the package, the static program, the recipes for cron, systemd and CI, and set-up'
	@echo 'Long tests and benchmarks, for an idle machine:'
	@echo "  make campaigns        hours of faults, new seeds and time limits; PARTS='A B' for some, SEED=N to repeat, CAMPAIGN_LENGTH=5 for a night"
	@echo '  make list-campaigns   the parts, and their expected minutes'
	@echo '  make test-platforms   a cluster with emulated aarch64 nodes, and all stages of the Dockerfile; make release runs it'
	@echo '  make package-test     installs the optimised package in an empty system'
	@echo '  make bench-peers      compares Palisade with PostgreSQL, etcd and ZooKeeper on this machine, and writes docs/performance.md'
	@echo '  make bench-fleet      finds how many idle clients survive a failover, for Palisade and etcd; needs root'
	@echo 'At a release, record what must keep working:'
	@echo '  make interfaces       lists the documented commands, fields and functions of this commit'
	@echo '  make stored-data      adds data of this commit to those that later builds must open'

.PHONY: set-up
set-up:
	@scripts/set-up

.PHONY: build tester run
build: set-up
	$(cargo_build) --bin palisaded --bin palisade
tester: set-up
	$(cargo_build) --bin palisade-jepsen
run: build
	exec '$(programs_dir)/palisaded' dev --nodes $(NODES) --data '$(DATA)'

.PHONY: package package-test release
package:
	@scripts/set-up package dist
	scripts/build-dist '$(target_dir)'
	scripts/package '$(target_dir)/dist'
package-test: package
	tests/deployment/test-package '$(target_dir)/dist'
release:
	@scripts/set-up check package dist clients
	PARTS='$(PARTS)' $(seed) scripts/release '$(target_dir)' $(PROGRAMS)

# Each half compiles both programs again.
.PHONY: test-platforms test-aarch64 test-images
test-platforms: test-aarch64 test-images
test-aarch64: programs
	@scripts/set-up aarch64
	tests/deployment/build-aarch64 '$(target_dir)'
	tests/deployment/test-architectures '$(programs_dir)' '$(target_dir)/aarch64/emulated'
test-images:
	@scripts/set-up images
	tests/deployment/test-images

.PHONY: book
book:
	@scripts/set-up book
	mdbook build

# Quickest to fail first. Selected alone, the server has no test features, as in the package.
# One run of rustdoc gives both its lints and the public items of the Rust libraries.
.PHONY: check lint fix
check: lint
	cargo clippy $(cargo_options) --all-targets -- -D warnings
	cargo check --release --locked --package lock-service
	RUSTDOCFLAGS='-D warnings' tests/compatibility/check-interfaces --only rust
lint:
	@scripts/set-up check test clients
	cargo fmt --all --check
	scripts/version --check
	tests/campaigns/planted-bugs/run check
	cargo deny --locked check --hide-inclusion-graph bans licenses sources
	scripts/lint
fix: set-up
	cargo clippy $(cargo_options) --all-targets --fix --allow-dirty --allow-staged
	cargo fmt --all

# `binaries` are what the suites in other languages start. `programs` adds the Rust tests and all examples.
.PHONY: binaries programs
binaries:
	@scripts/set-up test
	$(cargo_build) --bins --example=judge_client
programs:
	@scripts/set-up test
	$(cargo_build) --bins --examples --test '*'

# These targets have built their programs. A test that asked cargo again would wait for any other build in the same directory.
suites = test-products test-scripts test-console test-clients test-protocols test-deployment test-static
$(suites): export PALISADE_BIN_DIR ?= $(programs_dir)

# Tests of whole clusters mostly wait, so there are twice as many threads as CPUs.
threads = RUST_TEST_THREADS=$$((2 * $$(nproc)))
test_programs = cargo test $(cargo_options) --no-fail-fast --test '*'
long_simulations = searches:: failover_table:: log::

# The scripts only compute, so they get the time in which the other two parts wait.
.PHONY: test test-products test-scripts test-console
test: programs
	@echo 'Three groups of tests run side by side. Each prints its results when it has ended.'
	@tests/summary/summarize $(MAKE) --jobs=3 --keep-going --output-sync --no-print-directory --old-file=programs \
	    test-products test-scripts test-console
test-products: programs
	$(threads) $(test_programs) -- $(addprefix --skip=,scripts:: $(long_simulations))
	'$(programs_dir)/examples/counter'
test-scripts: programs
	nice $(test_programs) -- scripts:: $(addprefix --skip=,$(long_simulations))
test-console: programs
	tests/console/run '$(programs_dir)'
	tests/compatibility/check-interfaces '$(programs_dir)' --without rust $(client_interfaces)

# The Rust tests that `make test` leaves out, and the tests of the builds, of its summary and of check-interfaces.
.PHONY: test-internals
test-internals: programs
	tests/deployment/test-builds
	$(threads) cargo unit-tests --locked --no-fail-fast
	cargo test $(cargo_options) --no-fail-fast --doc
	cargo test $(cargo_options) --no-fail-fast --example=fenced_file --example=test_your_code
	$(test_programs) -- $(long_simulations)
	"$$(scripts/python-client-env python3 $$(cat tests/console/requirements.txt))" -B -m pytest -q -p no:cacheprovider tests/summary
	python3 -B tests/compatibility/test_check_interfaces.py

.PHONY: test-clients test-protocols test-deployment test-static
test-clients: binaries
	@scripts/set-up clients
	tests/clients/test-clients suites '$(programs_dir)'
	tests/frameworks/run '$(programs_dir)'
	tests/compatibility/check-interfaces '$(programs_dir)' --only $(client_interfaces)
test-protocols: binaries
	@scripts/set-up clients
	tests/protocols/openapi/schemathesis '$(programs_dir)/palisaded'
	tests/protocols/schedules/run '$(programs_dir)'
	tests/protocols/workload-tokens/run '$(programs_dir)'
	tests/protocols/redis-clients/test-redis-clients '$(programs_dir)/palisaded' -q test_generated_commands.py test_generated_scripts.py
test-deployment: binaries test-static
	@scripts/set-up clients package deploy
	tests/deployment/test-set-up
	tests/deployment/check-deploy
	tests/deployment/test-shipped-files '$(programs_dir)'
	tests/election/run '$(programs_dir)'
	tests/alerts/run '$(programs_dir)'
	scripts/package '$(programs_dir)'
	tests/deployment/test-package '$(programs_dir)'
	tests/deployment/test-recipes '$(programs_dir)'
test-static: binaries
	@scripts/set-up package deploy
	scripts/build-static '$(target_dir)' dev
	tests/deployment/test-static '$(programs_dir)/palisaded' '$(target_dir)/static-dev/palisade'

.PHONY: campaigns list-campaigns
campaigns: set-up
	$(seed) tests/campaigns/run $(PARTS)
list-campaigns:
	@tests/campaigns/run --list

# The nodes need a disk, which /tmp may not be.
.PHONY: bench-peers
bench-peers:
	@scripts/set-up bench
	$(if $(PROGRAMS),,scripts/build-dist '$(target_dir)')
	TMPDIR=/var/tmp tests/benchmarks/peers/run '$(or $(PROGRAMS),$(target_dir)/dist)' $(OPTIONS)

.PHONY: bench-fleet
bench-fleet:
	@scripts/set-up test bench
	$(if $(PROGRAMS),,$(MAKE) build)
	tests/benchmarks/fleet/run '$(or $(PROGRAMS),$(programs_dir))' $(OPTIONS)

# These two are for a commit that is released.
.PHONY: interfaces
interfaces: programs
	@scripts/set-up check clients
	tests/compatibility/check-interfaces '$(programs_dir)' --write

.PHONY: stored-data
stored-data: programs
	PATH="$(programs_dir):$$PATH" tests/compatibility/stored-data make "tests/compatibility/stored/$$(git rev-parse --short HEAD).tar.gz"

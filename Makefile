# `make help` lists the targets. Each installs what it needs on a fresh machine.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
.NOTPARALLEL:

# Outside the checkout, so that several clones share the compiled dependencies.
export CARGO_TARGET_DIR ?= $(HOME)/.cache/kindred/target
# Absolute, because the suites run in other directories.
override CARGO_TARGET_DIR := $(if $(filter /%,$(firstword $(CARGO_TARGET_DIR))),,$(CURDIR)/)$(CARGO_TARGET_DIR)

# Cargo tracks both paths, so one clone reuses neither the build nor the lint results of another.
export RUSTC_WORKSPACE_WRAPPER ?= $(CURDIR)/scripts/rustc-wrapper
export CLIPPY_CONF_DIR := $(CURDIR)
unexport CDPATH

# Setup runs while this file is read, because the variables below depend on its results.
ifneq ($(filter-out help,$(MAKECMDGOALS)),)
SETUP := $(if $(filter test test-% %-test check check-% conformance example oidc web dist site book screenshots,$(MAKECMDGOALS)),tests)
ifneq ($(shell scripts/setup $(SETUP) >&2 && echo ok),ok)
$(error scripts/setup failed)
endif
# The location of libclang, if bindgen cannot find it by itself.
-include $(HOME)/.cache/kindred/env.mk
ifndef ROCKSDB_LIB_DIR
export ROCKSDB_LIB_DIR := $(shell scripts/rocksdb)
ifneq ($(filter %-static,$(ROCKSDB_LIB_DIR)),)
export ROCKSDB_STATIC := 1
endif
endif
endif

# buf and, if the machine's own is missing or too old, Node.js, from scripts/setup.
export PATH := $(HOME)/.cache/kindred/node/bin:$(HOME)/.cache/kindred/buf/bin:$(PATH)

DEBUG_DIR := $(CARGO_TARGET_DIR)/debug
RELEASE_DIR := $(CARGO_TARGET_DIR)/release
KINDRED := $(DEBUG_DIR)/kindred
SIM := $(DEBUG_DIR)/sim
API_DIR := $(CARGO_TARGET_DIR)/api
DOCUMENTED_CRATES := client core wire
LINTED_SCRIPTS := scripts/build-previous scripts/check-protos scripts/write-fixtures \
	scripts/fixtures/common.sh scripts/fixtures/machine scripts/fixtures/unequal-logs scripts/test-released-clients \
	scripts/dist scripts/package scripts/release scripts/rocksdb scripts/tool scripts/fuzz deploy/runbook/recover \
	scripts/local-kubernetes scripts/version scripts/image scripts/sim scripts/run-suites scripts/affected \
	scripts/sim-coverage scripts/python-package scripts/android scripts/check-web scripts/rustc-wrapper \
	scripts/bench scripts/deb $(wildcard deploy/debian/p*) tests/conformance/run .ci/run
# With kindred-tests among the packages, dependencies get the same features as in a build of the whole workspace.
SHARED := --package kindred --package kindred-tests
NEXTEST = "$$(scripts/tool cargo-nextest)" nextest run
LINTED_PYTHON := $(wildcard examples/recipes/django tests/backend tests/deploy tests/image tests/kubernetes) \
	tests/machine scripts/check-rust-api
NPM_PACKAGES := sdk/node_modules/.package-lock.json web/node_modules/.package-lock.json \
	examples/login/node_modules/.package-lock.json site/node_modules/.package-lock.json
# The releases whose data every later commit opens, as VERSION=COMMIT.
RELEASES := 0.1.0=f484e6e 0.2.0=4275f00d 0.3.0=6d76876b 0.4.0=9434b07b
FIRST_RELEASE = $(word 2,$(subst =, ,$(RELEASES)))
LAST_RELEASE =  $(lastword $(subst =, ,$(RELEASES)))
# The load that the public gateway of the last release must carry in front of today's nodes.
MIXED_FLEET := --systems kindred --rounds 1 --only renewal,unlink,restart,gateway-storm --devices 100 --pages 20 \
	--stored-accounts 500 --seconds 3 --renewals 20 --pairings 10 --unlinks 10 --factor 2 --backlog-seconds 120
SLOW_SUITES := $(shell awk '/^[a-z]/ { print $$1 }' tests/slow-suites.txt)
# These do not depend on real time, so they run beside the others at a low priority.
COMPUTING_SUITES := sim-smoke test-deploy test-site check-%
# These mostly wait, so they run beside the others too.
WAITING_SUITES := test-waits
RELEASE_SUITES := upgrade-test kubernetes-test test-firefox package dist image-test machine-test sim-mutants
SEED ?= 1
FUZZ_ROUNDS ?= 50

.PHONY: $(shell grep -oE '^[a-z-]+:' Makefile | tr -d :)

example conformance test-android test-backend test-conformance test-deploy test-example test-firefox test-sdk \
	test-oidc test-recipes test-removals test-waits test-web screenshots: export KINDRED_BIN := $(KINDRED)

# A description after three signs marks a suite.
list = grep -hE '^[a-z-]+:.* $1 ' Makefile | sed -E 's/^([a-z-]+):.* $1 /  make \1\t/' | expand -t 27
help: ## list the targets
	@$(call list,##)
	@printf '\nThe suites, which the targets above run:\n'
	@$(call list,###)

env: ## print the environment for running cargo and the built programs directly: eval "$(make env)"
	@for name in CARGO_TARGET_DIR RUSTC_WORKSPACE_WRAPPER CLIPPY_CONF_DIR ROCKSDB_LIB_DIR ROCKSDB_STATIC \
		LIBCLANG_PATH BINDGEN_EXTRA_CLANG_ARGS; do \
		[ -z "$${!name:-}" ] || printf 'export %s=%q\n' "$$name" "$${!name}"; \
	done
	@printf 'export PATH=%q:"$$PATH"\n' "$(DEBUG_DIR)"

demo: programs ## link devices on a local three-node cluster while nodes are killed
	@"$(KINDRED)" demo

example: kindred $(NPM_PACKAGES) ## run an app with a login, an API, a WebSocket and webhooks
	@npm --prefix examples/login start

kindred: ## build only the kindred binary
	@cargo build $(SHARED) --bin kindred

programs: ## build kindred and its demo, chaos and bench tools
	@cargo build $(SHARED) --bins

sim: ## build only the simulator
	@cargo build $(SHARED) --package kindred-simulations --bin sim

build: ## build all programs, including the simulator, and all tests
	@cargo build --workspace --bins --tests --examples

release: ## build all programs optimized and self-contained
	@scripts/release

# image-tools comes first, so that a machine that cannot build images fails before the long compilation.
dist: image-tools oidc site release ## write the archive, image, chart, packages, site and checksums to dist/; needs root
	@scripts/dist "$(RELEASE_DIR)"

image-tools:
	@scripts/image setup

image-test: export KINDRED_PROGRAMS := $(abspath $(PROGRAMS))
image-test: image-tools oidc ### build and run the images; needs root (PROGRAMS=directory skips compiling, IMAGE_TEST=pytest flags)
	@"$$(scripts/tool python)" -m pytest --verbose --capture=no -p no:cacheprovider \
		-o tmp_path_retention_policy=failed tests/image $(IMAGE_TEST)

machine-test: export KINDRED_PROGRAMS := $(or $(abspath $(PROGRAMS)),$(DEBUG_DIR))
machine-test: $(if $(PROGRAMS),,kindred) oidc ### test the Debian package and `kindred setup` under systemd; needs root (PROGRAMS=directory)
	@scripts/setup machine
	@"$$(scripts/tool python)" -m pytest --verbose --exitfirst -p no:cacheprovider tests/machine $(MACHINE_TEST)

oidc: oidc/dist/cli.js ## build the OpenID Connect provider

oidc/dist/cli.js: sdk/node_modules/.package-lock.json oidc/node_modules/.package-lock.json \
		$(shell find oidc/src sdk/src -type f)
	@npm --prefix oidc run --silent build

package: ### package kindred-client and its dependencies, and build its examples from the packages
	@scripts/package

# Backtraces would push the failure messages out of a CI log.
test test-slow test-release: export RUST_BACKTRACE := 0
# Each suite of the first lane can fill two cores, and would make the others miss their deadlines.
test: build $(NPM_PACKAGES) ## run the lints, and the tests that need only Rust, Node.js, Python and a browser
	@scripts/tool cargo-nextest >/dev/null
	@scripts/run-suites "test-timed test-sdk test-web" "test-conformance test-backend test-example" \
		"nice test-pure" "nice test-docs check"

test-slow: build oidc $(NPM_PACKAGES) ## run the slow suites and those with special toolchains (SLOW_SUITES=names); needs root
	@scripts/run-suites "$(filter-out $(COMPUTING_SUITES) $(WAITING_SUITES),$(SLOW_SUITES))" \
		"$(filter $(WAITING_SUITES),$(SLOW_SUITES))" "nice $(filter $(COMPUTING_SUITES),$(SLOW_SUITES))"

test-release: build $(NPM_PACKAGES) ## run every suite that a release needs, except those that have passed; needs root
	@scripts/run-suites --resume "test $(SLOW_SUITES) $(RELEASE_SUITES)"

test-affected: ## run the nearest tests of what changed since BASE (origin/main, or main)
	@targets=$$(scripts/affected $(BASE)) && echo "make $$targets" && $(MAKE) --no-print-directory $$targets

test-pure: build ### run the Rust tests that only compute
	@$(NEXTEST) --workspace --profile pure

test-timed: build ### run the Rust tests with sockets, disks or real processes
	@$(NEXTEST) --workspace --profile timed

test-system: build ### run the Rust tests with NGINX, S3, strace or namespaces; needs root
	@scripts/setup system
	@$(NEXTEST) --workspace --profile system

test-tools: build ### run short versions of every benchmark and chaos run; needs root
	@scripts/setup system
	@$(NEXTEST) --workspace --profile tools

test-docs: build ### run the examples in Rust documentation
	@cargo test --quiet $(SHARED) --package kindred-client --doc

test-crate: ## run the tests of one crate: CRATE=core [FILTER=name]
	@$(MAKE) --no-print-directory crate-$(or $(CRATE),$(error set CRATE, as in CRATE=core))

# These tests run the programs, which Cargo does not know.
crate-tests: programs
	@$(NEXTEST) $(SHARED) --test cluster $(FILTER)

crate-kindred:
	@$(NEXTEST) $(SHARED) -E 'package(kindred)' $(FILTER)

# Naming the crate's own test targets keeps cargo from building those of the other selected packages.
test_targets = $(notdir $(basename $(patsubst %/main.rs,%,$(wildcard $(foreach dir,$1 crates/$1 testing/$1 tools/$1,\
	$(dir)/tests/*.rs $(dir)/tests/*/main.rs)))))
crate-%:
	@$(NEXTEST) $(SHARED) --package kindred-$* --lib $(addprefix --test ,$(call test_targets,$*)) \
		-E 'package(kindred-$*)' --no-tests pass $(FILTER)

test-deploy: build oidc ### lint, render and validate the Helm chart and the kustomize base, and test the alert rules
	@"$$(scripts/tool python)" -m pytest --quiet -p no:cacheprovider tests/deploy

test-sdk: build $(NPM_PACKAGES) ### test the SDK in Node
	@npm --prefix sdk test

test-web: build $(NPM_PACKAGES) ### test the demo app in Chromium
	@npm --prefix web test

test-example: build $(NPM_PACKAGES) ### test the example app in Chromium
	@npm --prefix examples/login test

test-oidc: build oidc ### lint the OpenID Connect provider, and test it in Chromium, on SQLite and PostgreSQL
	@npm --prefix oidc run check
	@npm --prefix oidc test

test-recipes: build oidc examples/recipes/node_modules/.package-lock.json ### lint and test the recipes, and standard OpenID Connect clients
	@npm --prefix examples/recipes run check
	@npm --prefix examples/recipes test

test-removals: build oidc ### run one table of removals against Node, Python, the sidecar, the gateway and the provider
	@npm --prefix tests/removals run check
	@npm --prefix tests/removals test

test-waits: build $(NPM_PACKAGES) ### run the tests of the SDK and the demo app that wait for an expiry or an outage
	@npm --prefix sdk run test:slow & sdk=$$!; \
		web=0; npm --prefix web run test:slow || web=$$?; \
		wait $$sdk && exit $$web

test-backend: build $(NPM_PACKAGES) ### test the backend API against its OpenAPI description, and the Python package
	@"$$(scripts/tool python)" -m pytest --quiet -p no:cacheprovider tests/backend
	@scripts/python-package test

test-android: build $(NPM_PACKAGES) ### lint the Android library, and test it on the JVM: alone, for conformance and with a browser
	@scripts/android check
	@scripts/android test
	@tests/conformance/run --adapter android
	@npm --prefix web run test:android

test-conformance: build $(NPM_PACKAGES) ### test the conformance suite, and run it on the SDK
	@npm --prefix tests/conformance test
	@tests/conformance/run --adapter typescript

conformance: kindred sdk/node_modules/.package-lock.json ## run the conformance suite on a client (ADAPTER='command')
	@tests/conformance/run $${ADAPTER:+--adapter "$$ADAPTER"}

test-site: site ### test the site in Chromium: offline use, search, diagrams and the phone layout
	@npm --prefix site test

test-firefox: build $(NPM_PACKAGES) ### test the demo app in Firefox
	@scripts/setup firefox
	@KINDRED_BROWSER=firefox npm --prefix web test
	@KINDRED_BROWSER=firefox npm --prefix web run test:slow

check: build check-python check-web check-site ### run the formatters and linters, and buf breaking, without changing files
	@cargo fmt --all --check
	@# The build has run clippy (scripts/rustc-wrapper), and Cargo repeats its warnings.
	@cargo build --workspace --bins --tests --examples --message-format short 2>&1 | { ! grep -E '(^|: )(warning|error)'; }
	@shellcheck $(LINTED_SCRIPTS)
	@scripts/check-protos
	@scripts/version check

check-api: ### check that kindred-client builds alone, and keeps the API of the last release
	@cargo check --package kindred-client
	@scripts/check-rust-api $(LAST_RELEASE)

check-workflows: ### run actionlint
	@"$$(scripts/tool actionlint)" .github/workflows/*.yml

check-dependencies: ### check the licenses, bans and sources of all crates against deny.toml
	@"$$(scripts/tool cargo-deny)" --locked check licenses bans sources

check-python: ### run ruff and mypy, and check the Python package's docstrings and examples
	@"$$(scripts/tool ruff)" format --no-cache --check --quiet --config tests/ruff.toml $(LINTED_PYTHON)
	@"$$(scripts/tool ruff)" check --no-cache --quiet --config tests/ruff.toml $(LINTED_PYTHON)
	@"$$(scripts/tool mypy)" --strict --cache-dir "$(CARGO_TARGET_DIR)/mypy" tests/kubernetes tests/image \
		tests/machine scripts/check-rust-api
	@scripts/python-package check

check-web: $(NPM_PACKAGES) ### run ESLint and tsc, and check that the generated code and the app's bundle are current
	@scripts/check-web

check-site: site/node_modules/.package-lock.json ### check the manual's links, anchors, diagrams and sidebar
	@npm --prefix site run --silent build -- --check

web: $(NPM_PACKAGES) ## regenerate the SDK's protobuf code and the demo app's bundle
	@npm --prefix sdk run generate
	@npm --prefix web run build

%/node_modules/.package-lock.json: %/package-lock.json
	@npm --prefix $* ci --no-audit --no-fund

references: build ## regenerate the pages of docs/reference from the code
	@UPDATE_REFERENCES=1 $(NEXTEST) --workspace --ignore-default-filter -E 'test(/references(::|_are_current)/)'
	@UPDATE_REFERENCES=1 "$$(scripts/tool python)" -m pytest --quiet -p no:cacheprovider tests/deploy/test_chart_reference.py
	@scripts/android docs

# The first line is the build of check-api. rustdoc links to another crate only if that crate's directory exists, and
# Cargo deletes the directory while it documents the crate, so the crates take turns.
site: sdk/node_modules/.package-lock.json site/node_modules/.package-lock.json ## write the manual and the API references to site/out
	@cargo check --package kindred-client
	@rm -rf "$(CARGO_TARGET_DIR)/doc" && mkdir -p $(DOCUMENTED_CRATES:%="$(CARGO_TARGET_DIR)/doc/kindred_%")
	@cargo doc --no-deps --jobs 1 $(DOCUMENTED_CRATES:%=--package kindred-%)
	@rm -rf "$(API_DIR)" && mkdir "$(API_DIR)"
	@cp -R "$(CARGO_TARGET_DIR)/doc" "$(API_DIR)/rust"
	@npm --prefix sdk run docs -- --out "$(API_DIR)/typescript"
	@scripts/python-package docs "$(API_DIR)/python"
	@npm --prefix site run --silent build -- --api "$(API_DIR)"

book: site/node_modules/.package-lock.json ## like site, but in seconds, because it omits the API references
	@npm --prefix site run --silent build

screenshots: kindred $(NPM_PACKAGES) ## retake the pictures in docs/images on a local cluster
	@cd web && node_modules/.bin/vitest run --config screenshots/vitest.config.ts

tidy: ## run the repository lints
	@cargo test --quiet --workspace --test tidy

upgrade-test: programs ### upgrade two clusters from the last release under load, and run its clients
	@mkdir -p histories
	@for release in $(RELEASES); do \
		scripts/check-protos verify "$${release%=*}" "$$(scripts/build-previous --source "$${release#*=}")"; \
	done
	@previous=$$(scripts/build-previous $(LAST_RELEASE)); \
		"$(KINDRED)" chaos upgrade --from "$$previous" --seed "$(SEED)" --history histories/upgrade.jsonl; \
		"$(KINDRED)" chaos upgrade --from "$$previous" --began-with "$$(scripts/build-previous $(FIRST_RELEASE))" \
			--seed "$(SEED)" --history histories/upgrade-of-old-cluster.jsonl; \
		"$(KINDRED)" bench fleet --gateway "$$previous" $(MIXED_FLEET); \
		KINDRED_BIN="$(KINDRED)" scripts/test-released-clients "$$(dirname "$$previous")/source"

kubernetes-test: programs ### run the Kubernetes guides on a real local cluster, under load; needs root (KUBERNETES=--help)
	@scripts/setup system
	@python3 tests/kubernetes/run.py $(KUBERNETES)

sim-quick: sim ### run four seeds with light load
	@"$(SIM)" sweep sparse --seeds 1..4 --gates none --minimise 0 | tail -n 12

sim-smoke: sim ### check that simulations are deterministic, then run 20 seeds
	@"$(SIM)" twice --seeds 1..2 --network messages
	@"$(SIM)" twice --seeds 1..1 --network tonic
	@"$(SIM)" twice crash --seeds 1..1 --network tonic
	@"$(SIM)" sweep --seeds 3..18 --network messages --gates operations,leaders
	@"$(SIM)" sweep --seeds 2..5 --network tonic --gates operations,leaders

sim-mutants: ### check that the simulator detects each deliberate bug; writes histories/mutants.md (MUTANTS=flags)
	@scripts/sim mutants $(MUTANTS)

fuzz: export FUZZ_ROUNDS := $(FUZZ_ROUNDS)
fuzz: export FUZZ_SEED := $(or $(FUZZ_SEED),$(shell date +%s))
fuzz: ## fuzz every decoder with FUZZ_ROUNDS (50) times the inputs of `make test`, from FUZZ_SEED (the current time)
	@echo "FUZZ_ROUNDS=$(FUZZ_ROUNDS) FUZZ_SEED=$(FUZZ_SEED) make fuzz repeats this run"
	@cargo test --workspace --quiet --no-fail-fast --tests -- fuzz

bench: release ## print the tables of docs/reference/benchmarks.md, in about 50 minutes (BENCH=arguments runs one benchmark)
	@scripts/bench-peers
	@$(if $(BENCH),"$(RELEASE_DIR)/kindred" bench $(BENCH),scripts/bench "$(RELEASE_DIR)/kindred")

# "make help" lists the targets. docs/development/testing.md describes the tests.

SHELL    := /bin/sh
GO       ?= go
VERSION  := $(shell git describe --tags --match 'v[0-9]*' --always --dirty 2>/dev/null)
LDFLAGS  := -s -w -X main.version=$(VERSION)
ARGS     ?=

# The latest release, whose documented Go names must be preserved.
RELEASE  := 7b0a546a

# Build everything as it is released. A mix of settings would compile each package twice. With -trimpath, other
# clones and the builds of earlier releases also share Go's build cache. The binaries are stripped, so our own
# packages, which are compiled most often, need no debugging information.
BUILD_FLAGS        := -trimpath -gcflags=walrelay/...=-dwarf=false
export CGO_ENABLED := 0
export GOFLAGS     := $(strip $(filter-out $(BUILD_FLAGS),$(shell $(GO) env GOFLAGS)) $(BUILD_FLAGS))

.DEFAULT_GOAL := help

.PHONY: help
help: ## List the targets
	@awk 'BEGIN {FS = ":.*## "} /^[a-z0-9-]+:.*## / {printf "  make %-15s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

# Not "go run": it exits with 1 after Ctrl-C, which make reports as an error.
.PHONY: demo
demo: ## Run a local demo with live latencies, or for your own events: make demo ARGS='--rate 0'
	@mkdir -p .cache
	@$(GO) build -ldflags '$(LDFLAGS)' -o .cache/demo ./cmd/walrelay && exec .cache/demo demo $(ARGS)

.PHONY: build
build: ## Build a static bin/walrelay
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/walrelay ./cmd/walrelay

.PHONY: dist
dist: ## Build archives, .deb, .rpm and checksums in dist/
	$(GO) run ./packaging $(ARGS)

.PHONY: release
release: ## Build dist/ and push the image and the Helm chart: make release TAG=v1.2.3 IMAGE=registry.example.com/team/walrelay
	$(GO) run ./packaging -tag "$${TAG:?}" -image "$${IMAGE:?}" $(ARGS)

TARGETS := test-integration test-versions test-long test-chaos test-simulation test-race test-packaging test-examples \
           test-debezium test-apicurio test-frameworks test-kafka3 test-zookeeper

# Trade memory for less garbage collection in the compiler, the linters and the tests.
test test-extended $(TARGETS) lint dist release: export GOGC := 400

# Most of the tests' CPU time goes to short sessions of PostgreSQL. With glibc, these settings spare them many page faults.
test test-extended $(TARGETS): export GLIBC_TUNABLES := glibc.malloc.hugetlb=1:glibc.malloc.top_pad=4194304:glibc.malloc.mmap_threshold=33554432:glibc.malloc.trim_threshold=268435456

# UP starts the shared servers around a command. SUITE builds and runs the tests of the named targets, and starts
# PostgreSQL for them. Its file targets.go defines each target, and what CI leaves to make test-all.
UP    := WALRELAY_BINARY='$(CURDIR)/.cache/walrelay' .cache/up
SUITE  = $(UP) -postgres=false $(WITHOUT) -- .cache/suite $(ARGS)
test-simulation test-kafka3 test-zookeeper: WITHOUT := -kafka=false

.PHONY: test-tools
test-tools:
	@$(GO) build -ldflags='-s -w' -o .cache/ ./cmd/walrelay ./test/harness/cmd/...

.PHONY: test-fast
test-fast: ## Run the tests that need no server
	$(GO) test -short $(ARGS) ./...

.PHONY: test
test: test-tools ## Run the unit tests, a simulation and the main paths on PostgreSQL and Kafka
	@$(SUITE) quick || { echo "make test: FAILED"; exit 1; }
	@echo "make test: ok"

.PHONY: test-all
test-all: ## Run test and test-extended
	+@failed=0; for target in test test-extended; do $(MAKE) --no-print-directory $$target || failed=1; done; exit $$failed

.PHONY: test-extended $(TARGETS)
test-extended: ## Run lint, apidiff, vuln and the test-* targets below, all from one queue
test-integration: ## Test every feature with Kafka and one PostgreSQL version
test-versions: ## Run the version-sensitive tests on the rest of PostgreSQL 14 to 19
test-kafka3: ## Run the tests of transactions and of the main paths on Kafka 3
test-zookeeper: ## Run the same tests on Kafka 2.8.1, and a few on a cluster without topic ids
test-long: ## Run the large and exhaustive tests, including upgrades from older releases
test-chaos: ## Run 75 seconds of chaos for each relay mode and delivery mode, and a shorter run for the pool
test-simulation: ## Run the simulation's main scenarios with the race detector, and all those that make test omits
test-race: ## Run the engine's unit tests and the Go consumer with the race detector
test-packaging: ## Test the archive, the .deb, the image, the Helm chart, a release and go install
test-examples: ## Run the programs in examples/
test-debezium: ## Test against a real Debezium
test-apicurio: ## Test against a real schema registry
test-frameworks: ## Test the recipes for frameworks and migration tools
test-extended $(TARGETS): test-%: test-tools
	@$(SUITE) $*

.PHONY: scenarios
scenarios: ## Search for faults with new simulation scenarios: make scenarios RUNS=10000 SEED=1
	$(GO) test -tags synctests -vet=off -count=1 -v -timeout 0 ./test/simulation -run TestAllGenerators \
	  -sim.runs=$(or $(RUNS),10000) -sim.seed=$(or $(SEED),$(strip $(shell od -An -N4 -tu4 /dev/urandom))) $(ARGS)

.PHONY: chaos
chaos: test-tools ## Run ten minutes of chaos per delivery mode: make chaos ARGS='-chaos.mode=wal'
	@$(UP) -kafka=false -postgres=false -- $(GO) test ./test/chaos -run TestChaos -v -vet=off -timeout 24h -chaos.for=10m -chaos.seed=0 $(ARGS)

.PHONY: soak
soak: ## Run an hour of faults with Patroni and three brokers: make soak ARGS='-soak.for=8h'
	@$(GO) test -c -o .cache/soak.test ./test/soak
	@exec .cache/soak.test -test.run TestSoak -test.v -soak.dir=.cache/soak/$$(date +%Y%m%d-%H%M%S) $(ARGS)

.PHONY: race
race: test-tools ## Run make test-integration with the race detector
	@$(SUITE) -race integration

.PHONY: lint
lint: ## Run gofmt, go vet and staticcheck
	@unformatted=$$(gofmt -l $$(git ls-files '*.go')) || exit 1; \
	if [ -n "$$unformatted" ]; then echo "run gofmt on:"; echo "$$unformatted"; exit 1; fi
	$(GO) vet ./...
	$(GO) tool staticcheck ./...

.PHONY: apidiff
apidiff: ## Check that the documented Go names and the examples of the latest release still work
	@GO=$(GO) test/apidiff/check.sh $(RELEASE)

.PHONY: vuln
vuln: ## Run govulncheck, if its database is reachable
	@if command -v curl > /dev/null && ! curl -sfm 10 -o /dev/null $${GOVULNDB:-https://vuln.go.dev}/index/db.json; \
	then echo "NOT RUN: govulncheck: its database is unreachable"; mkdir -p .cache; touch .cache/$@.skipped; \
	else $(GO) tool govulncheck $${GOVULNDB:+-db $$GOVULNDB} ./...; fi

.PHONY: fuzz
fuzz: ## Run each fuzz target: make fuzz FOR=1m
	@for dir in $$(git grep -l '^func Fuzz' -- '*_test.go' | xargs -n 1 dirname | sort -u); do \
	  for target in $$(sed -n 's/^func \(Fuzz[A-Za-z0-9_]*\)(.*/\1/p' $$dir/*_test.go); do \
	    $(GO) test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(or $(FOR),30s) ./$$dir || exit 1; \
	  done; \
	done

.PHONY: settings
settings: ## Regenerate the tables in docs/reference/configuration.md
	$(GO) test ./config -run TestSettingsDocIsCurrent -update

.PHONY: metrics
metrics: ## Regenerate docs/reference/metrics.md
	$(GO) test ./test/docs -vet=off -count=1 -run TestMetricsReference -update

.PHONY: manual
manual: test-tools ## Regenerate the table of commands, and the program output in the guide
	@$(UP) -- $(GO) test ./test/docs -vet=off -count=1 -run 'TestCommandReference|TestGuide' -update

.PHONY: manifests
manifests: ## Regenerate deploy/kubernetes from the Helm chart
	HARNESS_SUITES=packaging HARNESS_STRICT=1 $(GO) test ./test/deploy -run TestManifestsAreCurrent -update

.PHONY: clean
clean: ## Remove build output
	rm -rf bin dist .cache

.PHONY: bench
bench: ## Measure catch-up, memory and latency with real servers: make bench ARGS='--only drain'
	@mkdir -p .cache
	$(GO) run ./test/bench --json .cache/bench.json --history .cache/bench $(ARGS)

.PHONY: figures
figures: ## Measure the figures of the README and the benchmarks page, and rewrite both: make figures ARGS=--help
	$(GO) run ./test/bench figures $(ARGS)

.PHONY: race-peers
race-peers: ## Benchmark walrelay, Debezium and a polling worker: make race-peers ARGS='--for 1m'
	@mkdir -p .cache
	$(GO) run ./test/bench --only peers --rows 200000 --for 10s --json .cache/peers.json $(ARGS)

.PHONY: mutants
mutants: ## Check that the tests detect injected bugs: make mutants ARGS='-only resume'
	$(GO) run ./test/mutants $(ARGS)

# Start here: `make run` to see it work, `make test` to test it. Both do all set-up.

VENV := .venv
BIN := $(VENV)/bin
# The set-up has three sizes, each of which includes the one before. It writes one of these files
# for each size that is done: for `make run`, for `make test`, and for all other targets.
RUNS := $(VENV)/.runs
TESTS := $(VENV)/.tests
READY := $(VENV)/.ready
# Integration tests wait for processes and disks, so two more run at a time than there are cores.
WORKERS := $(shell n=$$(getconf _NPROCESSORS_ONLN); if [ $$n -lt 4 ]; then echo $$((n + 2)); else echo 5; fi)

# Runs a command where it reaches containers, if the engine has its own network namespace.
NEAR_ENGINE := chaos/docker-engine.sh run

# Helm, SeaweedFS, grpcurl and actionlint, where `chaos/kubernetes/kubernetes.sh fetch` puts them.
export PATH := $(PATH):$(or $(KUBERNETES_STATE),/var/tmp/kubernetes)/extras/bin

.DEFAULT_GOAL := help

# Some containers set it. Then every process that starts compiles its sources again.
unexport PYTHONDONTWRITEBYTECODE

# An environment that was copied or moved with its folder points to the old place: make it again.
# The same when an interpreter is named: the set-up knows whether it is the one in use.
ifneq ($(shell cat $(RUNS) 2>/dev/null),$(CURDIR))
.PHONY: $(RUNS)
endif
ifneq ($(shell cat $(TESTS) 2>/dev/null),$(CURDIR))
.PHONY: $(TESTS)
endif
ifneq ($(shell cat $(READY) 2>/dev/null),$(CURDIR))
.PHONY: $(READY)
endif
ifneq ($(PYTHON),)
.PHONY: $(RUNS) $(TESTS) $(READY)
endif

SET_UP_FROM := pyproject.toml constraints.txt .ci/setup
$(RUNS): $(SET_UP_FROM)
	@PYTHON="$(PYTHON)" sh .ci/setup run
$(TESTS): $(SET_UP_FROM)
	@PYTHON="$(PYTHON)" sh .ci/setup test
$(READY): $(SET_UP_FROM)
	@PYTHON="$(PYTHON)" sh .ci/setup

# It has no wheels, so only the tests that need it wait for the compiler. Not from pip's cache: what
# lies there may be linked to another build of Python. In one thread: with several, its build script
# sometimes fails to start a compiler.
$(BIN)/uwsgi: $(READY)
	@echo "Set-up: compiling uWSGI for the tests of web servers ..."
	@CPUCOUNT=1 $(BIN)/python -m pip install --quiet --no-input --no-cache-dir --constraint constraints.txt uwsgi && touch $@ || \
		echo "Set-up: uWSGI was not installed, so its tests will fail. It needs a C compiler and the headers of Python."

.PHONY: help
help: ## Show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  make %-17s %s\n", $$1, $$2}' Makefile
	@echo "  Set-up is part of every target; PYTHON=/path/to/python picks the interpreter."

.PHONY: setup
setup: $(READY) ## Build .venv, if it is missing or out of date

.PHONY: compile
compile: $(READY) ## Compile the hot modules again after an edit
	@$(BIN)/python -m taskq.compiled

.PHONY: run
run: $(RUNS) ## Start three nodes and a worker and run a demo, until Ctrl-C (ONCE=1: end after the totals)
	@$(BIN)/taskq demo $(if $(ONCE),--once)

# The tests that take well under a second, and need neither root nor Docker.
SHORT := not root and not docker and not slow and not lengthy

# Most of these tests only compute, so more workers than cores would only import more.
.PHONY: test
test: $(TESTS) ## Run the unit tests and a sample of the integration tests (5 minutes with set-up)
	@$(BIN)/python -m pytest $$(grep -v '^#' tests/quick.txt) -q -n logical --maxprocesses 6 \
		--dist worksteal -m "$(SHORT)" $(ARGS)

# REPEAT_QUICK= leaves out the tests that run exactly as they do in `make test`.
REPEAT_QUICK := yes
QUICK_IN_MEMORY = $$(sed -n '/^\# In memory/,$$s/^tests/--ignore=tests/p' tests/quick.txt)
.PHONY: test-integration
test-integration: $(READY) ## Run all short integration tests, on compiled nodes
	@$(BIN)/python -m pytest tests/integration $(if $(REPEAT_QUICK),,$(QUICK_IN_MEMORY)) -q -n $(WORKERS) \
		--dist worksteal -m "$(SHORT)" $(ARGS)

.PHONY: test-properties
test-properties: $(READY) ## Before a release: run the property tests with fresh seeds and FACTOR=100 times the examples
	@EXAMPLES_FACTOR=$(or $(FACTOR),100) $(BIN)/python -m pytest tests -q -n $(or $(JOBS),auto) --dist worksteal \
		-m hypothesis --timeout 0 $(ARGS)

# pytest's own process otherwise runs pure Python. These tests reach compiled modules in it.
COMPILED_UNITS := $(addprefix tests/unit/,client machine protocol replication schedules server test_scripts.py)
COMPILED_CLIENTS := tests/integration/client tests/integration/replication/test_peers.py
IN_PROCESS := $(COMPILED_UNITS) $(COMPILED_CLIENTS)
.PHONY: test-compiled compiled-units compiled-clients
compiled-units: IN_PROCESS := $(COMPILED_UNITS)
compiled-clients: IN_PROCESS := $(COMPILED_CLIENTS)
compiled-units compiled-clients: test-compiled
test-compiled: compile ## Run the tests of compiled modules against the extension (IN_PROCESS=tests: all)
	@TASKQ_BUILD=compiled $(BIN)/python -m pytest $(IN_PROCESS) -q -n $(WORKERS) --dist worksteal \
		-m "not root and not docker and not slow and not pure" $(ARGS)

# The longest simulations: of clusters, of Raft's rules, and of the state machine under random loads.
SIMULATED := tests/integration/sim tests/unit/chaos/models $(addprefix tests/unit/machine/,growth/test_growth.py \
	search/test_random_searches.py flow/test_combinations.py)
.PHONY: test-sim
test-sim: $(READY) ## Run the longest simulations, and show that the simulator catches each broken build
	@$(BIN)/python -m pytest $(SIMULATED) -q -n $(or $(JOBS),auto) --dist worksteal -m "slow or lengthy" $(ARGS)

# schemathesis gives all its tests one id: beside other files, pytest-xdist would run only one of them.
FUZZ := -p schemathesis tests/integration/gateway/test_fuzz.py
.PHONY: test-fuzz
test-fuzz: $(READY) ## Send thousands of generated requests to the REST port
	@$(BIN)/python -m pytest $(FUZZ) -q $(ARGS)

.PHONY: test-fuzz-short
test-fuzz-short: $(READY) ## Send a few generated requests to each REST route
	@FUZZ_SHORT=1 $(BIN)/python -m pytest $(FUZZ) -q $(ARGS)

# With what needs root: hosts of our own, links, clocks, mounts. ROOT= leaves that out.
ROOT := or root
LONG := (slow or lengthy $(ROOT)) and not docker and not thorough $(if $(ROOT),,and not root)
# With more workers than cores, these would need over half of their time limits.
DEMANDING := $(addprefix tests/integration/,cluster/test_upgrade_released.py cli/test_cluster.py \
	docs/test_outbox_page.py encryption/test_no_clear_text.py gateway/test_new_command.py \
	packaging/test_base_install.py docs/test_sentry_page.py docs/test_flow_control_page.py)
# The tutorial and these examples start 20 programs in a row, which takes a whole core. The pages of
# releases are played by a pytest with workers of its own.
ALONE := $(addprefix tests/integration/,docs/test_tutorial.py examples/test_chat.py examples/test_orders.py \
	releases/test_pages.py)
# These only compute, so it does not matter how busy the machine is.
COMPUTING := tests/unit tests/integration/storage/test_released_machine.py
# Of the other long tests, the slowest. `.ci/run` has no time for them, so `.ci/full` runs them.
SLOWEST := $(shell grep -v '^\#' tests/slowest.txt)
LONG_PASSES := long-shared long-slowest long-computing long-demanding long-alone
# 5: ARGS has deselected all tests of the pass.
long_pass = $(BIN)/python -m pytest -q $(1) $(ARGS) || [ $$? = 5 ]

.PHONY: test-long $(LONG_PASSES)
test-long: $(READY) ## Run the slow and lengthy tests, and those that need root (ROOT= without)
	@$(MAKE) --no-print-directory --keep-going --jobs=1 $(LONG_PASSES)
# A file stays with one worker, because its tests often judge one long run.
long-shared: $(BIN)/uwsgi
	@$(call long_pass,tests $(addprefix --ignore=,$(SIMULATED) $(COMPUTING) $(DEMANDING) $(ALONE) $(SLOWEST)) \
		-n $(WORKERS) --dist loadfile -m "$(LONG)")
long-slowest: $(BIN)/uwsgi
	@$(call long_pass,$(SLOWEST) $(addprefix --ignore=,$(DEMANDING) $(ALONE)) -n $(WORKERS) --dist loadfile -m "$(LONG)")
# `make test-compiled` runs the other lengthy tests of COMPILED_UNITS.
long-computing: $(READY)
	@$(call long_pass,$(COMPUTING) $(addprefix --ignore=,$(SIMULATED) $(COMPILED_UNITS)) \
		-n $(or $(JOBS),auto) --dist loadfile -m "$(LONG)")
	@$(call long_pass,$(COMPILED_UNITS) $(addprefix --ignore=,$(SIMULATED)) \
		-n $(or $(JOBS),auto) --dist worksteal -m "$(LONG) and (slow or pure or root)")
long-demanding: $(READY)
	@$(call long_pass,$(DEMANDING) -n auto --dist loadfile --no-loadscope-reorder -m "$(LONG)")
long-alone: $(READY)
	@$(call long_pass,$(ALONE) -m "$(LONG)")

.PHONY: test-thorough
test-thorough: test-fuzz ## Before a release: run the longest tests, for which CI has no time (ROOT= without root)
	@PATH="$$PATH:$(CURDIR)/$(VENV)/pythons/bin" $(NEAR_ENGINE) $(BIN)/python -m pytest tests -q -n $(WORKERS) --dist loadfile \
		-m "thorough $(if $(ROOT),,and not root)" $(ARGS)

# What keeps data, or reads dates. ARGS=tests for all.
DATED := tests/integration/storage tests/integration/backup tests/integration/tls tests/unit/certificates
.PHONY: test-later
test-later: $(READY) ## Run tests on a later day (DAYS=400 ahead; ARGS=tests for all; needs a C compiler)
	@$(BIN)/python -m tests.later $(or $(DAYS),400) $(or $(ARGS),$(DATED)) -q -n $(WORKERS) --dist worksteal \
		-m "not root and not docker and not slow"

.PHONY: test-leveldb
test-leveldb: $(READY) ## Run the tests of the disk with the other build of LevelDB, and move a folder between both
	@sh .ci/leveldb $(ARGS)

.PHONY: test-lowest
test-lowest: $(READY) ## Run tests with the lowest versions of all packages that pyproject.toml allows (2 minutes)
	@sh .ci/lowest $(ARGS)

.PHONY: test-celery
test-celery: $(READY) ## Run the tests of the Celery transport with the oldest and the newest Celery (1 minute)
	@sh .ci/celery $(ARGS)

.PHONY: test-django
test-django: $(READY) ## Run the tests of Django with the oldest and the newest versions (1 minute)
	@sh .ci/django $(ARGS)

.PHONY: test-pythons
test-pythons: $(READY) ## Run clients and workers on every supported Python (2 minutes; ARGS=3.14 for one)
	@sh .ci/pythons $(ARGS)

.PHONY: lint
lint: $(READY) ## Format, lint and types, also as macOS and Windows have them
	@$(BIN)/ruff format --check --quiet . || \
		{ echo "Not formatted. To fix: make format" >&2; exit 1; }
	@$(BIN)/ruff check --quiet .
	@$(BIN)/mypy --no-error-summary
	@$(BIN)/mypy --no-error-summary --platform darwin --cache-dir .mypy_cache/darwin taskq cluster
	@$(BIN)/mypy --no-error-summary --platform win32 --cache-dir .mypy_cache/win32 taskq
	@if command -v node >/dev/null; then \
		PYRIGHT_PYTHON_IGNORE_WARNINGS=1 $(BIN)/pyright -p examples --pythonpath $(BIN)/python; \
		else echo "pyright: SKIPPED, it needs Node.js"; fi
	@if command -v actionlint >/dev/null; then actionlint .github/workflows/*.yml; \
		else echo "actionlint: SKIPPED, it is not on PATH"; fi

.PHONY: check
check: lint ## Lint and unit tests: what must be green before a commit
	@$(BIN)/python -m pytest tests/unit -q -m "not slow"

.PHONY: format
format: $(READY) ## Format the sources and fix what the linter can fix
	@$(BIN)/ruff check --quiet --fix-only .
	@$(BIN)/ruff format .

.PHONY: bench
bench: $(READY) ## Measure life cycles per second and latency (table; JSON in the last line)
	@$(BIN)/python -m bench $(ARGS)

.PHONY: bench-all
bench-all: compile ## Measure all of bench/RESULTS.md, or what it still lacks (over an hour; ARGS="--list")
	@$(BIN)/python -m bench.report $(ARGS)

.PHONY: sim
sim: $(READY) ## Simulate whole clusters (SEEDS=1000 or FIRST:END; ARGS="--secs 240" ends sooner)
	@$(BIN)/python -m chaos.sim --seeds $(or $(SEEDS),100) $(ARGS)

.PHONY: year
year: $(READY) ## Simulate slow years: long outages, wrong clocks, real clients and workers (ARGS="--seeds 3")
	@$(BIN)/python -m chaos.sim.year $(ARGS)

.PHONY: image
image: ## Build the container image taskq (docs/operations/containers.md)
	@sh .ci/image

.PHONY: test-containers
test-containers: $(READY) ## Build the image and run the tests that need Docker (3 minutes; ARGS="-m docker": the long ones, too)
	@$(NEAR_ENGINE) $(BIN)/python -m pytest tests/integration/containers -q -m "docker and not slow" $(ARGS)

.PHONY: kubernetes
kubernetes: $(READY) ## Play the pages and the exercises on a real Kubernetes (as root; ARGS="--list")
	@$(BIN)/python -m chaos.kubernetes $(ARGS)

.PHONY: chaos
chaos: $(READY) ## Strike clusters under load (MINUTES=3, FORM=processes, namespaces or containers, ARGS="--list")
	@$(if $(findstring containers,$(FORM) $(ARGS)),$(NEAR_ENGINE)) \
		$(BIN)/python -m chaos.live $(if $(MINUTES),--minutes $(MINUTES)) $(if $(FORM),--form $(FORM)) $(ARGS)

.PHONY: soak
soak: $(READY) ## Load a cluster for long at half of its peak and strike it all the time (MINUTES=30)
	@$(BIN)/python -m chaos.live.soak --minutes $(or $(MINUTES),30) $(ARGS)

.PHONY: attack
attack: $(READY) ## Try to get into clusters on every port; the table in SECURITY.md (MINUTES=2, ARGS="--short")
	@$(BIN)/python -m chaos.attack $(if $(MINUTES),--minutes $(MINUTES)) $(ARGS)

.PHONY: docs
docs: $(READY) ## Regenerate the generated pages in docs/ and of the models
	@$(BIN)/python -m docs.generate
	@$(BIN)/python -m chaos.kubernetes.exercises.record
	@$(BIN)/python -m bench.report --page

.PHONY: release
release: $(READY) ## Build and check sdist, wheels, image and chart in dist/; publishes nothing (PARTS="pure chart")
	@$(BIN)/python -m deploy.release $(PARTS) $(ARGS)

# An environment of its own: no other target waits for these packages.
SITE := $(VENV)/site
SITE_NEEDS := import tomllib; print(*tomllib.load(open("pyproject.toml", "rb"))["dependency-groups"]["site"], sep="\n")
$(SITE)/installed.txt: pyproject.toml constraints.txt | $(RUNS)
	@echo "Set-up: installing MkDocs ..."
	@$(BIN)/python -m venv --clear --without-pip $(SITE)
	@$(BIN)/python -c '$(SITE_NEEDS)' > $(SITE)/wanted.txt
	@$(BIN)/python -m pip --python $(SITE)/bin/python install --quiet --no-input --no-compile \
		--disable-pip-version-check --constraint constraints.txt --requirement $(SITE)/wanted.txt
	@mv $(SITE)/wanted.txt $@

.PHONY: site
site: $(SITE)/installed.txt | $(RUNS) ## Build the manual and its llms.txt in build/site; a broken link or unlisted page fails
	@$(BIN)/python -m docs.generate.protocol
	@NO_MKDOCS_2_WARNING=1 $(SITE)/bin/python -m mkdocs build --config-file docs/site/mkdocs.yml
	@echo "Open build/site/index.html in a browser."

.PHONY: clean
clean: ## Remove what was built: .venv, caches, packages (never data)
	rm -rf $(VENV) .mypy_cache .ruff_cache .pytest_cache .hypothesis build dist taskq/compiled/extension
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

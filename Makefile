# Everything starts here. A fresh clone needs nothing but Python 3.11 or newer: the targets below set up the rest.
#
#   PYTHON=/path/to/python make …    choose the interpreter for .venv
#   make test ARGS="-k fair -x"      hand arguments to pytest
#   make test SEED=7                 run the tests in another order
#   make dist REPOSITORY=URL         let the links in the packages' description lead to this repository on GitHub

PYTHON ?=
ARGS ?=
SEED := 1
REPOSITORY ?=
VENV := .venv
BIN := $(VENV)/bin
PYTEST := tools/in_memory $(BIN)/python -m pytest --randomly-seed $(SEED)
# Most tests wait for servers and workers, so several run at a time; each process has servers of its own.
# A file stays in one process, so that its browser or cluster starts once.
PROCESSES ?= 4
MANY := --durations=10 -n $(PROCESSES) --dist loadfile --no-loadscope-reorder
QUICK := -q -n 3 --dist worksteal --quick
NEWEST_PYTHON := python-3.14
NEWEST_PYTEST := tools/in_memory .releases/$(NEWEST_PYTHON)/bin/python -m pytest --randomly-seed $(SEED)
OLDER_SENTRY := sentry-2.78.0
TWINE := twine-7.0.0
UV := uv-0.13.15
NEWEST_POSTGRES := 18
NEWEST_POSTGRES_PYTEST := DIBS_TEST_POSTGRES=$(NEWEST_POSTGRES) $(PYTEST)
CLUSTER := tests/crash/test_rabbit_cluster.py
PROOF := tests/crash/test_postgres_proof.py
# These need a set-up of their own, which their targets provide.
SEPARATE := $(addprefix --ignore ,tests/compat tests/django/newest tests/package tests/platforms tests/types $(CLUSTER) $(PROOF))
# Each runs pytest once, so that a failure hides no other test, and ARGS can select the failed one.
NIGHTLY := test-rest test-sweeps test-chaos test-failover test-cluster test-python test-django test-sentry \
	test-postgres test-rabbitmq-4.2 test-rabbitmq-newest test-macos test-wine test-package
MISSING := .releases/missing
WITH_SERVERS := $(BIN)/python -m tests.platforms.servers
# tests/conftest.py and its servers need Linux.
PLATFORM_TESTS := -m pytest -q -p no:randomly --durations=5 --confcutdir tests/system tests/system tests/platforms
# These modules are refused before they are imported.
NOT_ON_MACOS := tools/chaos/
NOT_ON_WINDOWS := $(NOT_ON_MACOS)|tools/top/|system/terminal

# The files in a folder ($2) that use a mark ($1). To collect all files would take each process up to 20 s.
files_with = $(sort $(shell grep -rlw --include 'test_*.py' 'mark\.$1' $2))

# Runs tests ($2) on a release of RabbitMQ ($1). A release that cannot be installed is named at the end.
on_release = if tools/releases rabbitmq-$1 2>>$(MISSING); then DIBS_TEST_RABBITMQ=$1 $(PYTEST) $(MANY) $2 $(ARGS); fi

# Checks the types for another system ($1), except in some modules ($2).
types_on = $(BIN)/mypy --platform $1 --cache-dir .mypy_cache/$1 --follow-imports silent --exclude '$2' src

export PYTHON
# The tests start thousands of programs, as users do: with the bytecode that Python keeps, whatever the environment says.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help quick test check test-nightly test-thorough demo test-all test-compat $(NIGHTLY) wine releases lint types \
	docs dist reference bench format servers system clean

help:
	@sed -n -e 's/^##\( \|$$\)//p' -e 's/^\([a-z0-9.-]*\):.*## /  make \1\t/p' $(MAKEFILE_LIST) | expand -t 29

## What a contributor needs:

quick: $(VENV)/.installed-dev ## Run the tests that need no root, server or browser: two minutes
	$(PYTEST) $(QUICK) $(ARGS)

test: servers $(VENV)/.installed-dev ## Run the everyday tests on memory, SQLite, PostgreSQL and RabbitMQ
	$(PYTEST) $(MANY) $(SEPARATE) --everyday $(ARGS)

check: lint types docs test ## Check format, style, types and docs, and run `make test`

test-nightly: SEED = $$($(BIN)/python -c 'import random; print(random.randrange(10**9))')
test-nightly: $(VENV)/.installed-dev ## Run the long suites, and those on other versions and systems, with a new seed
	@$(BIN)/python -m tools.steps --seed $(SEED) $(NIGHTLY)

test-thorough: system $(VENV)/.installed-newest ## Before a release: run the full sweeps, and the tests that no other target runs
	@tools/releases postgresql-$(NEWEST_POSTGRES)
	@: >$(MISSING)
	$(NEWEST_PYTEST) $(QUICK) -m "not core and (sweep or not long)" $(ARGS)
	$(PYTEST) $(MANY) -m "repeats and (postgres or rabbitmq)" $(call files_with,repeats,tests) $(ARGS)
	$(NEWEST_POSTGRES_PYTEST) $(MANY) -m "postgres and not rabbitmq and not rules" tests/conformance $(ARGS)
	$(NEWEST_POSTGRES_PYTEST) -n 2 $(PROOF) -k "not pgbouncer" $(ARGS)
	$(call on_release,newest,-m "rabbitmq and not releases and not rules" tests/conformance)
	$(call on_release,newest,-n 2 -m "releases and chaos" $(call files_with,chaos,tests))
	DIBS_TEST_THOROUGH=1 $(PYTEST) -n 2 --durations=10 -m sweep $(call files_with,sweep,tests) $(ARGS)
	@sort -u $(MISSING) | sed 's/^/NOT TESTED: /'

##
## The steps of the gate, .ci/run, beside `make test`:

lint: $(VENV)/.installed-dev ## Check format and style
	$(BIN)/ruff format --check --output-format concise
	$(BIN)/ruff check --output-format concise

types: $(VENV)/.installed-dev ## Check types with mypy (strict; for Linux, macOS and Windows) and pyright
	$(BIN)/mypy
	$(call types_on,darwin,$(NOT_ON_MACOS)) & $(call types_on,win32,$(NOT_ON_WINDOWS)); code=$$?; wait $$! && exit $$code
	$(BIN)/pyright --pythonpath $(BIN)/python
	$(PYTEST) -q tests/types $(ARGS)

docs: $(VENV)/.installed-dev ## Build the site into docs/_build/html; a warning is an error
	$(BIN)/python -m sphinx -W -n --keep-going -q -b html docs docs/_build/html

test-compat: system $(VENV)/.installed-dev ## Test upgrade and rollback with each released version
	@tools/releases dibs-0.1.0
	@tools/releases dibs-0.2.0
	@tools/releases dibs-0.3.0
	$(PYTEST) -n 3 tests/compat $(ARGS)

##
## The steps of `make test-nightly`:

test-rest: system $(VENV)/.installed-dev ## Run more server tests, long ones, and those with other programs
	$(PYTEST) $(MANY) $(SEPARATE) --rest -m "not sweep and not chaos" $(ARGS)

test-sweeps: system $(VENV)/.installed-dev ## Run a sample of each sweep, and a few random programs
	$(PYTEST) $(MANY) --rest -m sweep $(call files_with,sweep,tests) $(ARGS)

test-chaos: system $(VENV)/.installed-dev ## Run `dibs chaos` on each broker
	$(PYTEST) $(MANY) --rest -m chaos $(call files_with,chaos,tests) $(ARGS)

test-python: $(VENV)/.installed-newest ## Run the core's quick tests on the newest Python and SQLite (needs micromamba)
	$(NEWEST_PYTEST) $(QUICK) -m core $(call files_with,core,tests) $(ARGS)

test-django: system $(VENV)/.installed-newest ## Run the Django tests on the newest Python and Django (needs micromamba)
	$(NEWEST_PYTEST) -n 3 --dist loadfile tests/django/newest tests/django/test_*.py $(ARGS)

test-sentry: $(VENV)/.installed-newest ## Run the Sentry tests with version 2 of its SDK (needs micromamba)
	@tools/releases $(OLDER_SENTRY)
	PYTHONPATH=$(CURDIR)/.releases/$(OLDER_SENTRY) $(NEWEST_PYTEST) -q -n 3 --dist loadfile \
		-m "not rabbitmq" $$(find tests -name test_sentry.py) $(ARGS)

test-postgres: system $(VENV)/.installed-dev ## Run the engine's tests on the newest PostgreSQL (needs micromamba)
	@tools/releases postgresql-$(NEWEST_POSTGRES)
	$(NEWEST_POSTGRES_PYTEST) $(MANY) -m "postgres and not rabbitmq" tests/brokers/postgres $(ARGS)

test-rabbitmq-4.2: system $(VENV)/.installed-dev ## Run the broker's tests on RabbitMQ 4.2 (needs micromamba)
	@mkdir -p .releases && : >$(MISSING)
	$(call on_release,4.2,-m "rabbitmq and releases" $(call files_with,releases,tests/brokers/rabbitmq))
	@sed 's/^/NOT TESTED: /' $(MISSING)

test-rabbitmq-newest: system $(VENV)/.installed-dev ## Run tests on the newest RabbitMQ (needs root)
	@mkdir -p .releases && : >$(MISSING)
	$(call on_release,newest,-m "rabbitmq and releases and not chaos" --deselect $(CLUSTER) \
		$(call files_with,releases,tests))
	@sed 's/^/NOT TESTED: /' $(MISSING)

test-failover: system $(VENV)/.installed-dev ## Kill the newest PostgreSQL and its workers (needs micromamba)
	@tools/releases postgresql-$(NEWEST_POSTGRES)
	$(NEWEST_POSTGRES_PYTEST) $(PROOF) -k pgbouncer $(ARGS)

test-cluster: system $(VENV)/.installed-dev ## Kill the nodes of a RabbitMQ cluster
	$(PYTEST) $(CLUSTER) $(ARGS)

test-macos: system $(VENV)/.installed-dev ## Run the platform tests under an imitation of macOS
	$(WITH_SERVERS) tools/on macos $(PLATFORM_TESTS) $(ARGS)

test-wine: system wine ## Run the platform tests with Python for Windows, under Wine (needs micromamba)
	$(WITH_SERVERS) tools/on wine $(PLATFORM_TESTS) --timeout 900 $(ARGS)

test-package: dist ## Check both distributions with twine, and run the first job from each with pip and uv
	@tools/releases $(TWINE)
	@tools/releases $(UV)
	PATH="$(CURDIR)/.releases/$(TWINE)/bin:$(CURDIR)/.releases/$(UV)/bin:$$PATH" $(PYTEST) -q tests/package $(ARGS)

##
## Other targets:

demo: $(VENV)/.installed ## Run jobs on three workers and kill one (sets up .venv first)
	$(BIN)/dibs demo

test-all: system $(VENV)/.installed-dev ## Run any tests on the system's servers: make test-all ARGS="-k NAME"
	$(PYTEST) $(MANY) $(SEPARATE) $(ARGS)

wine: $(VENV)/.installed-dev ## Install Wine and Python for Windows (needs micromamba)
	@tools/setup wine
	@tools/releases windows-3.11

releases: system wine $(VENV)/.installed-newest ## Install all other versions in advance; each step also installs its own
	@for name in dibs-0.1.0 dibs-0.2.0 dibs-0.3.0 $(OLDER_SENTRY) $(TWINE) $(UV) postgresql-$(NEWEST_POSTGRES); do \
		tools/releases $$name || exit; done
	@for name in 4.2 newest; do tools/releases rabbitmq-$$name || true; done  # their steps name the missing ones

dist: $(VENV)/.installed-dev ## Build the source distribution and the wheel into dist, from the files in git
	rm -rf dist
	$(BIN)/python -m tools.dist dist $(addprefix --repository ,$(REPOSITORY))

reference: $(VENV)/.installed-dev ## Regenerate the reference pages from docstrings, help texts and metrics
	$(BIN)/python -m tools.reference

bench: servers $(VENV)/.installed ## Benchmark dibs and other queues, and write the benchmarks page (half an hour)
	$(BIN)/python -m bench $(if $(ARGS),$(ARGS),--docs docs/background)

format: $(VENV)/.installed-dev ## Format the code and fix what ruff can fix
	$(BIN)/ruff format
	$(BIN)/ruff check --fix

servers: ## Install PostgreSQL, PgBouncer and RabbitMQ
	@tools/setup servers

system: ## Install the servers, and the other programs that the tests need, such as Go and Chromium
	@tools/setup system

clean: ## Remove .venv and everything that was built
	rm -rf $(VENV) .bench docs/_build dist .mypy_cache .pytest_cache .ruff_cache .hypothesis
	for link in .releases/postgresql-*; do [ ! -L $$link ] || rm -rf "$$(readlink $$link)"; done
	[ ! -e .releases ] || rm -rf --one-file-system .releases  # nothing is mounted there, unless you did it

# The stamps stand in .venv, so that they go when it goes.
$(VENV)/.installed: pyproject.toml src/dibs/version.py tools/setup tools/constraints.txt
	@tools/setup venv rabbitmq
	@touch $@

$(VENV)/.installed-dev: pyproject.toml src/dibs/version.py tools/setup tools/constraints.txt
	@tools/setup venv dev
	@touch $@ $(VENV)/.installed

$(VENV)/.installed-newest: $(VENV)/.installed-dev .releases/$(NEWEST_PYTHON)/.installed
	.releases/$(NEWEST_PYTHON)/bin/python -m pip install --quiet --no-compile --constraint tools/constraints.txt --editable ".[dev]"
	@touch $@

.releases/$(NEWEST_PYTHON)/.installed:
	@tools/releases $(NEWEST_PYTHON)

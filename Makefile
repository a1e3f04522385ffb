# Everything starts here. A fresh clone needs nothing but Python 3.15 or newer: the targets below set up the rest.
#
#   PYTHON=/path/to/python make …    choose the interpreter for .venv
#   make test ARGS="-k fair -x"      hand arguments to pytest
#   make test SEED=7                 run the tests in another order
#   make test-thorough MINUTES=10    give the sweeps less than an hour
#   make dist REPOSITORY=URL         let the links in the packages' description lead to this repository on GitHub

PYTHON ?=
ARGS ?=
SEED := 1
MINUTES := 60
REPOSITORY ?=
VENV := .venv
BIN := $(VENV)/bin
PYTEST := tools/in_memory $(BIN)/python -m pytest --randomly-seed $(SEED)
# Most tests wait for servers and workers, so several run at a time; each process has servers of its own.
# A file stays in one process, so that its browser or cluster starts once.
PROCESSES ?= 4
MANY := --durations=10 -n $(PROCESSES) --dist loadfile --no-loadscope-reorder
QUICK := -q -n 3 --dist worksteal --suite quick
SHORT := -q $(MANY) --suite quick --suite servers
RELEASED := dibs-0.1.0 dibs-0.2.0 dibs-0.3.0 dibs-847c5f5d dibs-0.4.0 dibs-0.5.0 dibs-0.6.0 dibs-0.7.0
OLDER_DJANGO := django-5.2.20
OLDER_SENTRY := sentry-2.78.0
TWINE := twine-7.0.0
UV := uv-0.14.1
NPM_PACKAGES := amqplib@2.4.6 pg@8.23.1
NEWEST_POSTGRES := 18
NEWEST_POSTGRES_PYTEST := DIBS_TEST_POSTGRES=$(NEWEST_POSTGRES) $(PYTEST)
# Each runs pytest at most once, so that a failure hides no other test, and ARGS can select the failed one.
NIGHTLY := test-rest test-older test-sweeps test-chaos test-failover test-cluster test-network test-lowest \
	test-without-root test-django test-older-django test-sentry test-postgres test-rabbitmq-4.2 test-rabbitmq-newest \
	types-platforms test-macos test-wine test-package
THOROUGH := thorough-rest thorough-postgres thorough-rabbitmq thorough-chaos thorough-sweeps
WITH_SERVERS := $(BIN)/python -m tests.platforms.servers
# tests/conftest.py and its servers need Linux.
PLATFORM_TESTS := -m pytest -q -p no:randomly --durations=5 --confcutdir tests/system tests/system tests/platforms
# These modules are refused before they are imported.
NOT_ON_MACOS := tools/chaos/
NOT_ON_WINDOWS := $(NOT_ON_MACOS)|tools/top/|system/terminal

# Runs tests ($2) on a release of RabbitMQ ($1), or says why it cannot be installed.
on_release = if reason=$$(tools/releases rabbitmq-$1 2>&1); then DIBS_TEST_RABBITMQ=$1 $(PYTEST) $(MANY) $2 $(ARGS); \
	else echo "$$reason" | sed '$$s/^/NOT TESTED: /'; fi

# Checks the types for another system ($1), except in some modules ($2).
types_on = $(BIN)/mypy --platform $1 --cache-dir .mypy_cache/$1 --follow-imports silent --exclude '$2' src

# Runs two commands side by side, and fails if either fails.
both = $1 & $2; code=$$?; wait $$! && exit $$code

export PYTHON
# The tests start thousands of programs, as users do: with the bytecode that Python keeps, whatever the environment says.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: help quick test test-system check test-nightly test-thorough demo test-all test-compat $(NIGHTLY) $(THOROUGH) wine \
	dibs-releases newest-release releases lint types docs dist reference bench format system programs servers python clean

help:
	@sed -n 's/^\([a-z-]*\):.*## /  make \1\t/p' $(MAKEFILE_LIST) | expand -t 22

demo: $(VENV)/.installed ## Run jobs on three workers and kill one
	$(BIN)/dibs demo

quick: $(VENV)/.installed-dev ## Run the part of `make test` that needs no server, or such tests of a path in ARGS
	$(PYTEST) $(QUICK) $(ARGS)

test: servers ## Test on SQLite, PostgreSQL and RabbitMQ: a few minutes, without root
	$(PYTEST) $(SHORT) $(ARGS)

test-system: programs $(VENV)/.installed-npm ## Test the commands, crashes, the dashboard, Django and the manual
	$(PYTEST) -q $(MANY) --suite system $(ARGS)

test-all: servers $(VENV)/.installed-npm ## Run the tests that you name: make test-all ARGS=tests/cli/test_dead.py
	$(PYTEST) $(MANY) --suite all $(ARGS)

test-nightly test-thorough: SEED = $$($(BIN)/python -c 'import random; print(random.randrange(10**9))')
test-nightly: $(VENV)/.installed-dev ## Run the long tests, and those on other versions and systems
	@$(BIN)/python -m tools.steps --seed $(SEED) $(NIGHTLY)

test-thorough: $(VENV)/.installed-dev # Before a release: run the remaining tests, and an hour of sweeps with a new seed
	@$(BIN)/python -m tools.steps --seed $(SEED) $(THOROUGH)

check: lint types docs test ## Check format, style, types and docs, and run `make test`

# The other steps of the gate, .ci/run.

lint: $(VENV)/.installed-dev # Check format and style
	$(BIN)/ruff format --check --output-format concise
	$(BIN)/ruff check --output-format concise

types: $(VENV)/.installed-dev # Check types with mypy (strict) and pyright
	@tools/setup node
	$(call both,$(BIN)/mypy,$(BIN)/pyright --pythonpath $(BIN)/python)
	$(PYTEST) -q tests/types $(ARGS)

docs: $(VENV)/.installed-dev # Build the site into docs/_build/html; a warning is an error
	$(BIN)/python -m sphinx -W -n --keep-going -q -b html docs docs/_build/html

test-compat: programs newest-release # Finish the data that the newest release has stored
	$(PYTEST) -n 3 --suite compat $(ARGS)

# The steps of `make test-nightly`.

test-rest: programs $(VENV)/.installed-npm # Run more server tests, long ones, and those with other programs
	$(PYTEST) $(MANY) --suite rest $(ARGS)

test-older: programs dibs-releases # Finish the data that each older release has stored
	$(PYTEST) -n 3 --suite older $(ARGS)

test-sweeps: programs # Run a sample of each sweep, and a few random programs
	$(PYTEST) $(MANY) --suite sweep $(ARGS)

test-chaos: programs # Run `dibs chaos` on each broker
	$(PYTEST) $(MANY) --suite chaos $(ARGS)

test-lowest: servers $(VENV)/.installed-lowest # Run `make test` with the lowest versions of the dependencies
	tools/in_memory .releases/lowest/bin/python -m pytest --randomly-seed $(SEED) $(SHORT) $(ARGS)

# ARGS and SEED reach the second make through MAKEFLAGS.
test-without-root: $(VENV)/.installed-dev # Run `make test` as an ordinary user; root runs it as nobody, in a new copy
	tools/without_root make test

test-django: programs # Run the tests of Django's task backend
	$(PYTEST) -n 3 --dist loadfile tests/django/newest $(ARGS)

test-older-django: programs # Run the other Django tests on version 5.2
	@tools/releases $(OLDER_DJANGO)
	PYTHONPATH=$(CURDIR)/.releases/$(OLDER_DJANGO) $(PYTEST) -n 3 --dist loadfile --suite all tests/django $(ARGS)

test-sentry: servers # Run the Sentry tests with version 2 of its SDK
	@tools/releases $(OLDER_SENTRY)
	PYTHONPATH=$(CURDIR)/.releases/$(OLDER_SENTRY) $(PYTEST) -q -n 3 --dist loadfile -m "sentry and not rabbitmq" $(ARGS)

test-postgres: programs # Run the engine's tests on the newest PostgreSQL
	@tools/releases postgresql-$(NEWEST_POSTGRES)
	$(NEWEST_POSTGRES_PYTEST) $(MANY) -m "postgres and not (rabbitmq or thorough)" tests/brokers/postgres $(ARGS)

test-rabbitmq-4.2: programs # Run the broker's tests on RabbitMQ 4.2
	$(call on_release,4.2,-m "rabbitmq and releases and not thorough" tests/brokers/rabbitmq)

test-rabbitmq-newest: programs # Run tests on the newest RabbitMQ (needs root)
	$(call on_release,newest,-m "rabbitmq and releases and not (chaos or cluster or thorough)")

test-failover: programs # Kill the newest PostgreSQL and its workers
	@tools/releases postgresql-$(NEWEST_POSTGRES)
	$(NEWEST_POSTGRES_PYTEST) --suite failover $(ARGS)

test-cluster: programs # Kill the nodes of a RabbitMQ cluster
	$(PYTEST) --suite cluster $(ARGS)

test-network: programs # Drop packets in a network namespace (needs root)
	PATH=$$PATH:/usr/sbin unshare --net $(PYTEST) tests/network $(ARGS)

types-platforms: $(VENV)/.installed-dev # Check the types for macOS and Windows with mypy
	$(call both,$(call types_on,darwin,$(NOT_ON_MACOS)),$(call types_on,win32,$(NOT_ON_WINDOWS)))

test-macos: programs # Run the platform tests under an imitation of macOS
	$(WITH_SERVERS) tools/on macos $(PLATFORM_TESTS) $(ARGS)

test-wine: programs wine # Run the platform tests with Python for Windows, under Wine
	$(WITH_SERVERS) tools/on wine $(PLATFORM_TESTS) --timeout 900 $(ARGS)

test-package: dist # Check both distributions with twine, and run the first job from each with pip and uv
	@tools/releases $(TWINE)
	@tools/releases $(UV)
	PATH="$(CURDIR)/.releases/$(TWINE)/bin:$(CURDIR)/.releases/$(UV)/bin:$$PATH" $(PYTEST) -q tests/package $(ARGS)

# The steps of `make test-thorough`.

thorough-rest: programs # Run the tests marked `thorough`
	$(PYTEST) $(MANY) --suite thorough $(ARGS)

thorough-postgres: programs # Run the conformance suite on the newest PostgreSQL
	@tools/releases postgresql-$(NEWEST_POSTGRES)
	$(NEWEST_POSTGRES_PYTEST) $(MANY) -m "postgres and not rabbitmq and not rules" tests/conformance $(ARGS)

thorough-rabbitmq: programs # Run the conformance suite on the newest RabbitMQ
	$(call on_release,newest,-m "rabbitmq and not releases and not rules" tests/conformance)

thorough-chaos: programs # Run `dibs chaos` on the newest RabbitMQ
	$(call on_release,newest,-n 2 --suite chaos -m releases)

# A test's share of the time assumes that the tests start in their order, hence --maxschedchunk.
thorough-sweeps: programs # Draw cases of the sweeps for an hour, and print how many
	$(PYTEST) -n 2 --maxschedchunk 1 -raP --suite sweep -m draws --minutes $(MINUTES) $(ARGS)

# Other targets.

wine: $(VENV)/.installed-dev # Install Wine and Python for Windows
	@tools/setup wine
	@tools/releases windows-3.14

dibs-releases: $(VENV)/.installed-dev # Install the released versions of dibs, from the git history
	@for name in $(RELEASED); do tools/releases $$name || exit; done

newest-release: $(VENV)/.installed-dev # Install only the last of them
	@tools/releases $(lastword $(RELEASED))

releases: programs wine dibs-releases # Install all other versions in advance; each step also installs its own
	@for name in $(OLDER_DJANGO) $(OLDER_SENTRY) $(TWINE) $(UV) postgresql-$(NEWEST_POSTGRES); do \
		tools/releases $$name || exit; done
	@for name in 4.2 newest; do tools/releases rabbitmq-$$name || true; done  # their steps name the missing ones

dist: $(VENV)/.installed-dev # Build the source distribution and the wheel into dist, from the files in git
	rm -rf dist
	$(BIN)/python -m tools.dist dist $(addprefix --repository ,$(REPOSITORY))

reference: $(VENV)/.installed-dev ## Write the generated files: reference pages and public names
	$(BIN)/python -m tools.generate

bench: servers ## Benchmark dibs and other queues, and write the benchmarks page (90 minutes)
	$(BIN)/python -m bench $(if $(ARGS),$(ARGS),--docs docs/background)

format: $(VENV)/.installed-dev ## Format the code and fix what ruff can fix
	$(BIN)/ruff format
	$(BIN)/ruff check --fix

system: ## Install the programs for `make test-system`; the only target that uses sudo
	@tools/setup system

programs: servers # The same without sudo: root installs the programs, and other users get a list
	@tools/setup programs

servers: python $(VENV)/.installed-dev # Install PostgreSQL and RabbitMQ, unless the tests find them
	@tools/setup servers

python:
	@tools/setup python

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

# The libraries of the JavaScript clients in examples/interop. By itself, Node does not trust the system's certificates.
$(VENV)/.installed-npm: $(VENV)/.installed-dev
	@tools/setup node
	NODE_OPTIONS=--use-system-ca npm install \
		--prefix $(VENV)/share/dibs-interop --no-save --no-audit --no-fund --no-update-notifier --loglevel=error $(NPM_PACKAGES)
	@touch $@

$(VENV)/.installed-lowest: $(VENV)/.installed-dev tools/lowest.py
	$(BIN)/python -m tools.lowest .releases/lowest
	@touch $@

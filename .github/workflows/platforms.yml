# The suite of `make test-macos` and `make test-wine`, on real machines.
name: Platforms

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 30
    defaults:
      run:
        shell: bash
    env:
      DIBS_TEST_URLS: postgresql://postgres@127.0.0.1:5433/postgres amqp://guest:guest@127.0.0.1/
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false

      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"

      - name: Install the servers on macOS
        if: runner.os == 'macOS'
        run: |
          brew install postgresql@17 rabbitmq
          brew services start rabbitmq
          echo "PGBIN=$(brew --prefix postgresql@17)/bin" >>"$GITHUB_ENV"

      # The image has PostgreSQL, and sets PGBIN.
      - name: Install RabbitMQ on Windows
        if: runner.os == 'Windows'
        run: choco install rabbitmq --yes --no-progress

      - name: Start PostgreSQL and wait for RabbitMQ
        run: |
          "$PGBIN/initdb" --pgdata "$RUNNER_TEMP/postgres" --username postgres --auth trust --encoding UTF8 --no-locale
          "$PGBIN/pg_ctl" start --pgdata "$RUNNER_TEMP/postgres" --options "-p 5433" --log "$RUNNER_TEMP/postgres.log" >/dev/null 2>&1
          for _ in {1..60}; do
            if (: </dev/tcp/127.0.0.1/5672) 2>/dev/null; then exit 0; fi
            sleep 2
          done
          exit 1

      - name: Install dibs
        run: |
          python -m venv .venv
          scripts=.venv/${{ runner.os == 'Windows' && 'Scripts' || 'bin' }}
          echo "$GITHUB_WORKSPACE/$scripts" >>"$GITHUB_PATH"
          "$scripts/python" -m pip install --constraint tools/constraints.txt ".[postgres,rabbitmq,dashboard]" django pytest pytest-timeout

      - name: Test
        run: python -m pytest --confcutdir tests/system tests/system tests/platforms

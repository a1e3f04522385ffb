# The gate for every change, the tests for which it has no time, and the README's test command as a stranger runs it.
name: Gate

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        command: [.ci/run, make test-rest]
    # The tests install Debian's packages, and some mount file systems.
    container:
      image: python:3.15-bookworm
      options: --init --privileged --shm-size 1g
    steps:
      - name: Install procps, and trust the checkout
        run: |
          apt-get update
          apt-get install -y --no-install-recommends procps
          git config --global --add safe.directory "$GITHUB_WORKSPACE"

      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false

      - uses: actions/setup-node@v4
        with:
          node-version: "26"

      - name: Test
        run: ${{ matrix.command }}

  without-root:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false

      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"

      - name: Test
        run: make test

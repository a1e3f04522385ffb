# The gate for every change, and the README's test command as a stranger runs it.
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
    # The tests install Debian's packages, and some mount file systems.
    container:
      image: debian:12
      options: --init --privileged --shm-size 1g
    steps:
      - name: Install Python, make and git
        run: |
          apt-get update
          apt-get install -y --no-install-recommends ca-certificates git make procps python3 python3-venv
          git config --global --add safe.directory "$GITHUB_WORKSPACE"

      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false

      - name: Test
        run: .ci/run

  without-root:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false

      - name: Test
        run: make test

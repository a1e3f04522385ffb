# The suites that .ci/run leaves out.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 240
    # The tests install Debian's packages. Some mount file systems, and the newest RabbitMQ runs in a chroot.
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
        run: make test-nightly

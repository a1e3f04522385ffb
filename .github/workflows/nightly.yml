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
        run: make test-nightly

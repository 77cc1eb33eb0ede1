name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    strategy:
      fail-fast: false
      matrix:
        job: # as `dev.py test-full --list` prints them; a test keeps the two equal
          - slow-platform
          - slow-data
          - slow-services
          - consensus
          - simulator
          - chaos
          - upgrades
          - clients
          - interop
          - streams
          - data
          - fleet
          - redis
          - isolation
          - fleet-simulator
          - scarcity
          - databases
          - failovers
          - busy-machine
          - recoveries
          - interruptions
          - operations
          - backups
          - procedures
          - members
          - console
          - guests
          - guests-lifecycle
          - guests-firewall
          - guests-tutorial
          - guests-setup
          - guests-packages
          - guests-upgrade
          - others
          - properties
          - seeds
          - raft-seeds
          - lowest
          - newest
          - mutation
    runs-on: ubuntu-latest
    timeout-minutes: 60 # 45 for the job, and the installation
    container:
      image: python:3.14-bookworm # as in ci.yml
      options: --privileged --init --tmpfs /dev/shm:rw,exec,size=12g
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2 # for the peers that Debian lacks
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$PWD" && .ci/full "$JOB"
        env:
          JOB: ${{ matrix.job }}

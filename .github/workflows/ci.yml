name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container:
      image: python:3.11-bookworm # the tests' peers are Debian 12's packages
      options: --privileged --init # the tests create namespaces and cgroups, and leave orphans to be reaped
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade tests run the released commits
      - run: git config --global --add safe.directory "$PWD" && .ci/run "$BASE"
        env:
          BASE: ${{ github.event.pull_request.base.sha }}

---
# Runs the tests and the linters for every push to main and every pull request.
name: Test

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

jobs:
  # README's two commands, as an ordinary user with only Rust.
  readme:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: cargo run --locked -- demo --once
      - run: tests/run

  # The system tests need Debian, namespaces, loop devices and cgroups, hence the privileged container.
  all:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns=private --volume /tmp --volume /dev:/dev
    env:
      XDG_CACHE_HOME: /tmp/cache
    steps:
      - uses: actions/checkout@v4
        with:
          # The mixed-version tests build the released commits.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/cache@v4
        with:
          path: /tmp/cache/peerage
          key: ci-${{ hashFiles('.ci/**', 'Cargo.toml', '**/Cargo.lock') }}
          restore-keys: ci-
      - run: .ci/run

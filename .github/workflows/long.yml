---
# Runs every part of .ci/long-tests once a week, each in a job of its own.
name: Long tests

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: list
        run: echo "parts=$(.ci/long-tests --list | jq -cnR '[inputs]')" >>"$GITHUB_OUTPUT"

  part:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # The same container as in test.yml.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns=private --volume /tmp --volume /dev:/dev
    env:
      XDG_CACHE_HOME: /tmp/cache
      PEERAGE_FULL: "1"
      # On two cores, an hour for each target would exceed the timeout.
      PEERAGE_FUZZ_SECONDS: "1800"
      PART: ${{ matrix.part }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/cache/restore@v4
        with:
          path: /tmp/cache/peerage
          key: ci-${{ hashFiles('.ci/**', 'Cargo.toml', '**/Cargo.lock') }}
          restore-keys: ci-
      # For the toolchain of the release files, and for Traefik.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: echo "$HOME/micromamba-bin" >>"$GITHUB_PATH"
      - run: .ci/install
      - run: .ci/long-tests "$PART"

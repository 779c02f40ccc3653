name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      suite:
        description: A suite of tests/run.sh to run instead of .ci/run.
        type: string
        required: true

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
      # The tests mount file systems and create namespaces, and need an init that reaps processes.
      options: --privileged --init --shm-size 8g
    steps:
      - uses: actions/checkout@v7
        with:
          # The tests build the last release.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: "25"
      - uses: actions/setup-node@v7
        with:
          node-version: "26"
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      # The workspace belongs to the runner's user, and the job runs as root.
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      # Dependencies, tools, clients and the binary of the last release.
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cache/rocketmq-timer-proxy
            /usr/local/cargo/registry
          key: rust-1.100-${{ inputs.suite }}-${{ hashFiles('Cargo.*', 'deploy/lib/*', 'tests/clients/**') }}
          restore-keys: rust-1.100-
      - if: ${{ !inputs.suite }}
        run: .ci/run
      - if: ${{ inputs.suite }}
        run: tests/run.sh "$SUITE"
        env:
          SUITE: ${{ inputs.suite }}
      # This package takes most of the space, and the next run rebuilds it anyway.
      - name: Trim the cache
        shell: bash
        run: |
          export CARGO_TARGET_DIR=~/.cache/rocketmq-timer-proxy/target
          cargo clean --package rocketmq-timer-proxy
          rm -rf "$CARGO_TARGET_DIR"/{debug/incremental,tmp}

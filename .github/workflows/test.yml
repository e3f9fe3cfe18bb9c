# `.ci/run` on every push, and the other suites every night.
name: test

on:
  push:
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

env:
  # A runner never builds twice, so incremental state would only fill its disk.
  CARGO_INCREMENTAL: "0"

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      # Some tests mount file systems and create namespaces, and CI lets no test skip itself.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" "CARGO_TARGET_DIR=$PWD/target" .ci/run

  slow:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    name: ${{ matrix.suite }}
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    strategy:
      fail-fast: false
      matrix:
        suite:
          - test-full
          - test-apps
          - test-differential
          - test-dashboard
          - test-openapi
          - test-monitoring
          - test-backup
          - test-operations
          - fuzz
          - sim-soak
    env:
      # Ubuntu has Chromium only as a snap, and the runner comes with Chrome.
      CHROMIUM: google-chrome
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds earlier releases from the history.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - if: matrix.suite == 'test-backup'
        uses: mamba-org/setup-micromamba@v2
      - if: matrix.suite == 'test-apps'
        uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: 25
      - run: make ${{ matrix.suite }}

  package:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - run: make test-deb
      - name: Install the package, run the demo from it and purge it
        run: |
          sudo apt-get install -y ./target/debian/tidewater_*.deb
          test "$(systemctl is-active tidewater)" = inactive
          test "$(systemctl is-enabled tidewater)" = disabled
          /usr/bin/tidewater demo
          sudo apt-get purge -y tidewater

  image:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      COMPOSE_FILE: deploy/compose.yaml
      TIDEWATER_PASSWORD: only-for-this-job
    steps:
      - uses: actions/checkout@v4
      - name: Start three nodes, and write and read a key
        run: |
          docker compose build
          docker compose up --detach --wait --wait-timeout 120 n1 n2 n3
          docker compose run --rm client status --wait in-sync --timeout 60s
          docker compose run --rm client put greeting hello
          docker compose run --rm client get greeting | grep hello
      - if: failure()
        run: docker compose logs

  kubernetes:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    # The test needs Debian 12, and creates namespaces and mounts.
    container:
      image: rust:1.100-bookworm
      options: --privileged
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: make test-kubernetes

  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with:
          environment-name: audit
          create-args: --channel conda-forge cargo-deny=0.19 actionlint
      - run: micromamba run --name audit make audit lint-workflows

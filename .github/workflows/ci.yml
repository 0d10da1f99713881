name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        part: [checks, tests]
    timeout-minutes: ${{ github.event_name == 'schedule' && 300 || 120 }}
    # The tests use Debian 12's packages, and boot hosts with systemd-nspawn as root.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
      volumes: ["/lib/modules:/lib/modules:ro"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The upgrade test builds the last release.
          fetch-depth: 0
      - name: Install the prerequisites
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          apt-get update -qq
          apt-get install -qq --yes python3-venv kmod
          # The test hosts are containers, which cannot load modules.
          modprobe --all br_netfilter overlay nf_conntrack
      # MinIO and cargo-deny come from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - uses: actions/setup-node@v6
        if: matrix.part == 'tests'
        with:
          node-version: 26
      - run: .ci/run
        if: matrix.part == 'checks'
      - name: Run all tests, with those that .ci/run leaves out
        if: matrix.part == 'tests' && github.event_name != 'schedule'
        run: |
          program=$(cargo xtask install)
          K3SUP_TEST_PROGRAM=$program cargo xtask test
      - name: Soak the build of cargo install
        if: matrix.part == 'tests' && github.event_name == 'schedule'
        run: |
          program=$(cargo xtask install)
          cargo xtask try-packages --cargo-install
          K3SUP_TEST_PROGRAM=$program cargo xtask test --soak

  aarch64:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install the prerequisites
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update -qq
          apt-get install -qq --yes python3-venv qemu-user-static
      - run: cargo xtask dist --quick aarch64

  crates:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: cargo xtask doc
      - run: cargo xtask crates

  # A program that is built on a newer system must still start on older hosts.
  newer-glibc:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    container:
      image: rust:1.100-trixie
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo test --locked --test integration cli::portability

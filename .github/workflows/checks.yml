# Runs each lane of .ci/run as a job.
name: Checks

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: checks-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  lane:
    name: ${{ matrix.lane }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        lane: [rust_tests, client_tests, lints]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.lane }}
      - uses: mamba-org/setup-micromamba@v2
        if: matrix.lane == 'lints'
        with:
          init-shell: none
      - uses: actions/setup-python@v6
        if: matrix.lane == 'client_tests'
        with:
          python-version: "3.11"
          cache: pip
          cache-dependency-path: tests/requirements.txt
      - uses: actions/setup-node@v5
        if: matrix.lane == 'client_tests'
        with:
          node-version: 20
          cache: npm
          cache-dependency-path: "**/package-lock.json"

      - if: matrix.lane != 'rust_tests'
        run: bash .ci/run ${{ matrix.lane }}
      # FUSE, loop devices and network namespaces need root. The cache is then saved by the runner's user.
      - if: matrix.lane == 'rust_tests'
        run: |
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" bash .ci/run rust_tests
          sudo chown -R "$USER" target ~/.cargo

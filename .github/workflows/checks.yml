# Runs each part of .ci/run, and .ci/run full, as a job.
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
  part:
    name: ${{ matrix.part }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        part: [rust_tests, client_tests, lints, full]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.part }}
      - uses: mamba-org/setup-micromamba@v2
        if: matrix.part == 'lints'
        with:
          init-shell: none
      - uses: actions/setup-python@v6
        if: matrix.part == 'client_tests' || matrix.part == 'lints'
        with:
          python-version-file: .python-version
          cache: pip
          cache-dependency-path: tests/requirements.txt
      - uses: actions/setup-node@v5
        if: matrix.part == 'client_tests' || matrix.part == 'lints'
        with:
          node-version: 26
          cache: npm
          cache-dependency-path: "**/package-lock.json"

      # The tests of `worker --dev` run in user namespaces, which Ubuntu restricts.
      - if: matrix.part == 'client_tests'
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - if: matrix.part == 'client_tests' || matrix.part == 'lints'
        run: bash .ci/run ${{ matrix.part }}
      # FUSE, loop devices and network namespaces need root. The cache is then saved by the runner's user.
      - if: matrix.part == 'rust_tests' || matrix.part == 'full'
        run: |
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" bash .ci/run ${{ matrix.part }}
          sudo chown -R "$USER" target ~/.cargo

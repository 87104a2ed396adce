name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  run:
    name: ${{ matrix.steps }}
    strategy:
      fail-fast: false
      matrix:
        steps: [lint clippy docs, quick, simulated, console processes load]
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # `.ci/run` installs its missing tools as root from Debian's packages.
    container:
      image: rust:1.100-trixie
      options: --init --shm-size 1g
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: apt-get update -qq && apt-get install -qq --yes --no-install-recommends python3-venv zstd
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.steps }}
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: .ci/run ${{ matrix.steps }}

name: Long checks

# These run the tests that are ignored by default, so that none of them breaks unnoticed.
on:
  schedule:
    - cron: "41 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    name: ${{ matrix.stages }}
    strategy:
      fail-fast: false
      matrix:
        # Every stage of `.ci/full` except `usual`, which is CI. `.ci/run lint` checks that none is missing.
        stages:
          - deep marks
          - explored manual
          - macos packages guest
          - lean portable restic
          - web nats
          - arbiters
          - busy upgrades
          - soak
          - logic
          - nodes
          - hosts
          - benchmarks
    runs-on: ubuntu-latest
    timeout-minutes: 350
    # The scripts install their missing tools as root. The tests create network namespaces, which needs the privileges.
    container:
      image: rust:1.100-trixie
      options: --init --privileged --shm-size 1g
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # `manual`, `upgrades` and `nodes` build the last release from git.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/full --shallow ${{ matrix.stages }}

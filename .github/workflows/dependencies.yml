name: Dependencies

# A program that uses tumen doesn't get its lock file, and advisories appear without a commit.
on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    container: rust:1.100-trixie
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo install --locked --debug cargo-deny --version '>=0.19, <0.21'
      - run: cargo deny check advisories

  newest:
    name: newest allowed versions
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: rust:1.100-trixie
      options: --init --shm-size 1g
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo update
      - run: .ci/run quick

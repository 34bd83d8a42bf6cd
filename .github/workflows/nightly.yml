name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    runs-on: ubuntu-latest
    timeout-minutes: 360
    # The tests install Debian's packages as root, and Docker's default profile forbids io_uring.
    container:
      image: rust:1.95-bookworm
      options: --init --security-opt seccomp=unconfined --ulimit memlock=-1
    steps:
      - uses: actions/checkout@v4
        with:
          # Earlier releases are built from the history.
          fetch-depth: 0
      - run: git config --global --add safe.directory '*'
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/full all

name: push

on: [push, pull_request]

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # The tests install Debian's packages as root, and Docker's default profile forbids io_uring.
    container:
      image: rust:1.95-bookworm
      options: --init --security-opt seccomp=unconfined --ulimit memlock=-1
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory '*'
      - run: .ci/run

name: System tests

on:
  push:
    branches: [main]
  schedule:
    - cron: "43 1 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    timeout-minutes: 90
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      # The tests need FUSE, loop devices, namespaces and control groups.
      options: --privileged --init --cgroupns=host --volume /dev:/dev
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - run: tests/run
      - uses: actions/upload-artifact@v6
        if: ${{ !cancelled() }}
        with:
          name: system-test-results
          path: target/nextest/system/junit.xml

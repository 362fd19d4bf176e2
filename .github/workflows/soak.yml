name: Soak

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    timeout-minutes: 300
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      # The tests need FUSE, loop devices, namespaces and control groups.
      options: --privileged --init --cgroupns=host --volume /dev:/dev
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - run: tests/run soak

name: CI

on:
  push:
    branches: [main]
  pull_request:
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
      - run: .ci/run

  compose:
    timeout-minutes: 45
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
      - name: Build the Dockerfile and start the server
        run: |
          printf '%s\n' "DATA_DIR=$(mktemp -d)" "PUID=$(id -u)" "PGID=$(id -g)" >.env
          docker compose up --detach
          curl -fsS --insecure --retry 30 --retry-delay 1 --retry-all-errors https://127.0.0.1:4918/healthz

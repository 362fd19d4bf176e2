name: Set up the tests
description: Adds what `.ci/run` and `tests/setup` expect to the Rust container.
runs:
  using: composite
  steps:
    - uses: actions/setup-node@v6
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
    - shell: bash
      run: |
        rustup component add clippy rustfmt
        git config --global --add safe.directory "$PWD"
    - uses: actions/cache@v5
      with:
        path: ~/.cache/larder-tests
        key: test-tools-${{ hashFiles('tests/setup') }}

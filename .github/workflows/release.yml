name: Release

# A manual run on a branch builds and checks the artifacts without publishing them.
on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  system:
    uses: ./.github/workflows/system.yml

  build:
    timeout-minutes: 90
    runs-on: ubuntu-24.04
    container:
      # Binaries built on the runner itself would need a newer glibc than Debian 12 has.
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Check that the release has fixtures
        if: github.ref_type == 'tag'
        run: ls "tests/releases/${GITHUB_REF_NAME#v}.tar.gz"
      - run: packaging/release
      - run: packaging/check
      - uses: actions/upload-artifact@v6
        with:
          name: dist
          path: target/dist

  publish:
    if: github.ref_type == 'tag'
    needs: [ci, system, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: dist
      - env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release create "$GITHUB_REF_NAME" ./* --verify-tag --title "Larder ${GITHUB_REF_NAME#v}" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)."

# A tag such as v1.2.3 builds the files of a release, and attaches them to a draft that a maintainer publishes.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

env:
  DIST_TAG: ${{ github.ref_name }}
  CARGO_INCREMENTAL: "0"

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      # Some tests mount file systems and create namespaces, and CI lets no test skip itself.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" "CARGO_TARGET_DIR=$PWD/target" .ci/run

  programs:
    runs-on: ubuntu-24.04
    # The programs need a C library at least as new as the build's, and the image has Debian 12.
    container: rust:1.95-bookworm
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: make dist-version
      - run: make release
      - run: make dist-archive dist-deb
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/packages
          if-no-files-found: error

  draft:
    needs: [test, programs]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: packages
          path: target/packages
      - name: Unpack the archive, and run the demo from it
        run: |
          mkdir target/dist
          tar -C target/dist --strip-components=1 -xf target/packages/*/*.tar.gz
          target/dist/tidewater demo
      - run: make dist-image dist-chart
      - run: make dist-checksums
      - run: gh release create "$DIST_TAG" --draft --verify-tag --generate-notes target/packages/*/*
        env:
          GH_TOKEN: ${{ github.token }}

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
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" "CARGO_TARGET_DIR=$PWD/target" make test-long

  # The profile-guided build runs the programs, so each architecture needs a runner of its own.
  programs:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # A newer system would give the programs symbol versions that RHEL 9 lacks, which `make dist-programs` refuses.
    container: rust:1.100-bookworm
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: make dist-version
      - run: make release
      - run: make dist-archive dist-deb
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ runner.arch }}
          path: target/packages
          if-no-files-found: error

  image:
    needs: programs
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: packages-${{ runner.arch }}
          path: target/packages
      - name: Unpack the archive, and run the demo from it on AlmaLinux 9
        run: |
          mkdir target/dist
          tar -C target/dist --strip-components=1 -xf target/packages/*/*.tar.gz
          docker run --rm --init --volume "$PWD/target/dist:/usr/local/bin:ro" almalinux:9 \
            sh -c 'tidewater-bench --version && tidewater demo'
      - run: make dist-image
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ runner.arch }}
          # The artifact keeps the version's directory, because its paths start at the first wildcard.
          path: target/packages/*/*-image.tar.gz
          if-no-files-found: error

  draft:
    needs: [test, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: target/packages
          merge-multiple: true
      - run: make dist-chart
      - run: make dist-checksums
      - run: gh release create "$DIST_TAG" --draft --verify-tag --generate-notes target/packages/*/*
        env:
          GH_TOKEN: ${{ github.token }}

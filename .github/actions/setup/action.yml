name: Set up the build
description: Installs Rust and builds RocksDB, or restores it from the cache.

runs:
  using: composite
  steps:
    # The version is fixed, because each release of clippy adds lints and `make lint` denies warnings.
    - shell: bash
      run: |
        rustup toolchain install 1.95 --profile minimal --component clippy,rustfmt
        rustup default 1.95
    # The build script names the library after its inputs, so it ignores an outdated one.
    - uses: actions/cache@v4
      with:
        path: target/rocksdb
        key: rocksdb-${{ runner.os }}-${{ runner.arch }}-${{ hashFiles('Cargo.lock', 'packaging/rocksdb/*') }}
        restore-keys: rocksdb-${{ runner.os }}-${{ runner.arch }}-
    - shell: bash
      run: make setup-build

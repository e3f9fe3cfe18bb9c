name: Set up the build
description: Installs Rust, Python and Node.js, and builds RocksDB, or restores it from the cache.

runs:
  using: composite
  steps:
    # The version is fixed, because each release of clippy adds lints and `make lint` denies warnings.
    - shell: bash
      run: |
        rustup toolchain install 1.100 --profile minimal --component clippy,rustfmt
        rustup default 1.100
    - uses: actions/setup-python@v5
      with:
        python-version-file: .python-version
    - uses: actions/setup-node@v4
      with:
        node-version: 26
    # The build script names the library after its inputs, so it ignores an outdated one.
    - uses: actions/cache@v4
      with:
        path: target/rocksdb
        key: rocksdb-${{ runner.os }}-${{ runner.arch }}-${{ hashFiles('Cargo.lock', 'packaging/rocksdb/*') }}
        restore-keys: rocksdb-${{ runner.os }}-${{ runner.arch }}-
    - shell: bash
      run: make setup-build

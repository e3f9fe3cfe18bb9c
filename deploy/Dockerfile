# syntax=docker/dockerfile:1
# One Tidewater node as an image:   docker build -f deploy/Dockerfile -t tidewater .
# Configure it with a file and TIDEWATER_* variables. The data directory is a volume. compose.yaml runs three nodes.

FROM rust:1.100-bookworm AS build
# RocksDB is C++, which the base image can compile. Its bindings are generated with libclang.
RUN apt-get update \
 && apt-get install -y --no-install-recommends clang libclang-dev \
 && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
# packaging/rocksdb/build.sh compiles RocksDB several times faster than Cargo would, and the cache keeps the library.
# ARM kernels use pages of 4 to 64 KiB, and jemalloc must be built for the largest page size it may meet.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    if [ "$(uname -m)" = aarch64 ]; then export JEMALLOC_SYS_WITH_LG_PAGE=16; fi \
 && rocksdb=$(packaging/rocksdb/build.sh target/rocksdb) \
 && ROCKSDB_LIB_DIR=$rocksdb cargo build --locked --release --features bench --bin tidewater --bin tidewater-bench \
 && install -D -m 755 -t /out target/release/tidewater target/release/tidewater-bench

FROM debian:bookworm-slim
# The base image has no certificate authorities. Backups to S3 and the export of traces over HTTPS need them.
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates \
 && rm -rf /var/lib/apt/lists/*
RUN groupadd --system --gid 10001 tidewater \
 && useradd --system --uid 10001 --gid tidewater --home-dir /var/lib/tidewater --shell /usr/sbin/nologin tidewater \
 && install -d -m 750 -o tidewater -g tidewater /var/lib/tidewater /etc/tidewater /etc/tidewater/tls
# The benchmark is a separate binary, which `tidewater bench` looks for in its own directory.
COPY --from=build /out/ /usr/local/bin/
USER tidewater
VOLUME /var/lib/tidewater
# RESP, HTTP, QUIC.
EXPOSE 7001/tcp 17001/tcp 8001/tcp 9001/udp
ENV TIDEWATER_CONFIG=/etc/tidewater/node.toml
# --probe queries the node's /ready. The start period allows for opening a large store.
HEALTHCHECK --interval=5s --timeout=3s --start-period=300s --retries=3 CMD ["tidewater", "node", "--probe"]
ENTRYPOINT ["tidewater"]
CMD ["node"]

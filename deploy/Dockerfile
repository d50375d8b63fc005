# syntax=docker/dockerfile:1
# Build from the repository root:
#   docker build -f deploy/Dockerfile -t kindred .                        the server
#   docker build -f deploy/Dockerfile -t kindred-tools --target tools .   also demo, chaos, bench and sim
# Add --build-arg KINDRED_COMMIT=$(git rev-parse --short=7 HEAD), or `kindred --version` shows no commit.
# With buildah, use scripts/image, which needs no registry. `make image-test` builds and runs both images with it.
ARG RUST_BASE=rust:1.95-bookworm
ARG TOOLS_BASE=debian:bookworm-slim
ARG SERVER_BASE=gcr.io/distroless/cc-debian12:nonroot

FROM $RUST_BASE AS build
RUN apt-get update && apt-get install -y --no-install-recommends libclang-dev && rm -rf /var/lib/apt/lists/*
WORKDIR /kindred
COPY . .
ENV CARGO_TARGET_DIR=/target
ARG KINDRED_COMMIT=
# The first build compiles RocksDB (about 20 minutes on two cores); the cache mounts keep it.
# With --workspace, Cargo would give the server the simulator's features, such as tokio's test-util.
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/target \
    cargo build --release --locked -p kindred --no-default-features \
    && install --strip -D -t /out /target/release/kindred

FROM build AS build-tools
ARG KINDRED_COMMIT=
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/target \
    cargo build --release --locked -p kindred --bin kindred-tools \
    && cargo build --release --locked -p kindred-simulations --bin sim \
    && install --strip -t /out /target/release/sim \
    && install --strip /target/release/kindred-tools /out/kindred-bench \
    && ln /out/kindred-bench /out/kindred-chaos && ln /out/kindred-bench /out/kindred-demo

# `kindred chaos` needs a shell, and `kindred chaos regions` also needs `ip` and root.
FROM $TOOLS_BASE AS tools
RUN apt-get update && apt-get install -y --no-install-recommends iproute2 && rm -rf /var/lib/apt/lists/*
COPY --from=build-tools /out/ /usr/local/bin/
ENTRYPOINT ["/usr/local/bin/kindred"]
CMD ["demo"]

# The last stage is the default target.
FROM $SERVER_BASE AS server
COPY --from=build /out/kindred /usr/local/bin/kindred
# The chart's user. It is a number, because Kubernetes cannot check a name against runAsNonRoot.
USER 65532:65532
ENTRYPOINT ["/usr/local/bin/kindred"]
CMD ["serve", "--config", "/etc/kindred/kindred.toml"]

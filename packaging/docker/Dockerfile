# docker build -f packaging/docker/Dockerfile -t quorate:0.1.6 .
FROM rust:1.95-slim-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --locked --profile dist --package quorate-server --features otlp --bin quorate

FROM debian:bookworm-slim
# Certificate authorities, for TLS to the database and the nodes.
RUN apt-get update \
 && apt-get install --yes --no-install-recommends ca-certificates \
 && rm -rf /var/lib/apt/lists/* \
 && groupadd --gid 10001 quorate \
 && useradd --uid 10001 --gid quorate --home-dir /var/lib/quorate --no-create-home --shell /usr/sbin/nologin quorate \
 && install --directory --owner=quorate --group=quorate --mode=0750 /run/quorate /var/lib/quorate \
 && install --directory /etc/quorate
COPY --from=build /source/target/dist/quorate /usr/bin/quorate

# Numeric, so that Kubernetes can tell that it is not root.
USER 10001:10001
VOLUME /var/lib/quorate
# Where a relative path begins, as in `sqlite:quorate.db`.
WORKDIR /var/lib/quorate
# `status` exits with 1 if a node is down. That is no fault of this container, and a restart would not help.
HEALTHCHECK --interval=30s --timeout=5s --start-period=60s \
  CMD ["/bin/sh", "-c", "quorate status >/dev/null 2>&1; test $? -le 1"]
ENTRYPOINT ["/usr/bin/quorate"]
CMD ["serve", "--config", "/etc/quorate/quorate.toml"]

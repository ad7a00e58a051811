# The server and pinionctl. Build it from the root of the repository:
#
#   docker build -f tools/packaging/Dockerfile -t pinion:0.4.0 .
#
# docs/operating/containers.md explains how to run it.
FROM rust:1.100-trixie AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked --workspace --bin pinion --bin pinionctl

FROM debian:trixie-slim
RUN groupadd --gid 10001 pinion \
    && useradd --uid 10001 --gid 10001 --no-log-init --home-dir /var/lib/pinion --shell /usr/sbin/nologin pinion \
    && install -d -o 10001 -g 10001 -m 750 /var/lib/pinion
COPY --from=build /src/target/release/pinion /src/target/release/pinionctl /usr/local/bin/
# `pinionctl backup` verifies a bucket with these.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY LICENSE /usr/share/doc/pinion/LICENSE

# A number, so that Kubernetes can verify runAsNonRoot.
USER 10001:10001
WORKDIR /var/lib/pinion
VOLUME /var/lib/pinion
# With this address, the server refuses to start without a password or an ACL file.
ENV PINION_BIND=0.0.0.0
EXPOSE 6379
ENTRYPOINT ["pinion"]
